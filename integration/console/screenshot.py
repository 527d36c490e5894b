"""Takes the README's picture: screenshot.py DAEMON FILE."""

import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from demo import Demo, launch, log_in, until
from playwright.sync_api import sync_playwright

TENANTS = {"bakery": ["shop", "billing"], "cycles": ["shop", "stock"], "florist": ["shop"]}


def photograph(demo: Demo, file: str) -> None:
    for server, databases in TENANTS.items():
        demo.rows(f"CREATE SERVER {server} ADMIN owner PASSWORD 'secret'")
        for database in databases:
            demo.operate(f"CREATE DATABASE {server}.{database}")
    os.kill(demo.nodes["n4"]["pid"], signal.SIGKILL)
    until("the failovers", lambda: not {"n4", None} & set(demo.primaries().values()))
    until("a lost node", lambda: any(row["state"] == "down" for row in demo.rows("SHOW NODES")))
    with sync_playwright() as playwright:
        page = launch(playwright).new_page(viewport={"width": 1200, "height": 545}, device_scale_factor=1.5)
        log_in(page, demo.console("/nodes"), "admin", "admin")
        page.wait_for_selector(".ring")
        page.screenshot(path=file)


def main(daemon: str, file: str) -> None:
    with tempfile.TemporaryDirectory() as directory:
        # The instances run as other users.
        os.chmod(directory, 0o755)
        command = [daemon, "demo", "--dir", f"{directory}/demo", "--base-port", "26432"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
            try:
                if not any(line.startswith("console:") for line in process.stdout or []):
                    raise RuntimeError("the demo has not started")
                photograph(Demo(Path(directory, "demo/demo.json")), file)
            finally:
                process.send_signal(signal.SIGINT)
                process.communicate()


if __name__ == "__main__":
    main(*sys.argv[1:])
