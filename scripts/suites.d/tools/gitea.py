"""A web application that is set up, and then takes issues through switchovers and kills of its primary."""

import functools
import json
import os
import shutil
import signal
import subprocess
import urllib.error
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from .common import ADMIN_URL, fetch, free_port, record, serving, sql, until

ISSUES_AROUND_A_FAULT = 10
CONFIG = """WORK_PATH = {work}
[server]
HTTP_ADDR = 127.0.0.1
HTTP_PORT = {port}
DISABLE_SSH = true
OFFLINE_MODE = true
[database]
DB_TYPE = postgres
HOST = {PGHOST}:{PGPORT}
NAME = gitea
USER = demo
PASSWD = demo
[security]
INSTALL_LOCK = true
[cron.update_checker]
ENABLED = false
[log]
LEVEL = warn
"""


def replicas() -> list[dict[str, str]]:
    assert ADMIN_URL
    return [row for row in sql("SHOW REPLICAS", ADMIN_URL) if row["database"] == "gitea"]


def primary() -> str:
    return next((row["pid"] for row in replicas() if row["role"] == "primary"), "")


def fault(is_kill: bool) -> None:
    if not ADMIN_URL:
        return
    former = primary()
    if is_kill:
        os.kill(int(former), signal.SIGKILL)
    else:
        operation = sql("SWITCHOVER DATABASE demo.gitea", ADMIN_URL)[0]["operation"]
        sql(f"WAIT OPERATION '{operation}'", ADMIN_URL)
    until("another primary", lambda: primary() not in ["", former])
    until("three replicas", lambda: [row["state"] for row in replicas()].count("running") == 3)


def issues_through(is_kill: bool, post: Callable[[str], object], name: str) -> dict[str, bool]:
    """Whether each title was acknowledged."""
    told: dict[str, bool] = {}

    def post_one() -> None:
        title = f"{name} {len(told)}"
        try:
            told[title] = bool(post(title))
        except urllib.error.HTTPError as error:
            print(f"{title}: {error.code} {error.read()!r}")
            told[title] = False

    with ThreadPoolExecutor() as pool:
        running = pool.submit(fault, is_kill)
        while not running.done():
            post_one()
        running.result()
    for _ in range(ISSUES_AROUND_A_FAULT):
        post_one()
    return told


def check(program: str, work: Path) -> None:
    sql("CREATE DATABASE gitea")
    port = free_port()
    (work / "app.ini").write_text(CONFIG.format(work=work, port=port, **os.environ))
    options: dict[str, Any] = {"cwd": work, "env": {"HOME": str(work), "PATH": os.environ["PATH"]}}
    # Gitea does not run as root, and root's cache is closed to others.
    command = [str(shutil.copy(program, work)), "--config", str(work / "app.ini")]
    if os.geteuid() == 0:
        options.update(user="nobody", extra_groups=[])
        for path in [work, work / "app.ini"]:
            shutil.chown(path, "nobody")
    subprocess.run([*command, "migrate"], check=True, **options)
    create = ["admin", "user", "create", "--username=tester", "--email=tester@example.com", "--random-password"]
    created = subprocess.check_output([*command, *create, "--must-change-password=false", "--access-token"], text=True, **options)
    token = next(line for line in created.splitlines() if "token" in line.lower()).split()[-1]

    def post(path: str, field: str, value: str) -> str:
        headers = {"Authorization": f"token {token}", "Content-Type": "application/json"}
        return fetch(urllib.request.Request(f"{api}/{path}", json.dumps({field: value}).encode(), headers))

    api = f"http://127.0.0.1:{port}/api/v1"
    with serving([*command, "web"], f"{api}/version", **options):
        post("user/repos", "name", "work")
        post_issue = functools.partial(post, "repos/tester/work/issues", "title")
        switched = issues_through(False, post_issue, "switch") | issues_through(False, post_issue, "back")
        killed = issues_through(True, post_issue, "kill") | issues_through(True, post_issue, "again")
    stored = [row["name"] for row in sql("SELECT name FROM issue", "gitea")]
    print(f"{len(switched)} issues around switchovers; {len(killed)} around kills, of which {sum(killed.values())} were taken")
    record("no request fails in a switchover", all(switched.values()))
    record("it goes on after a kill", all(list(killed.values())[-ISSUES_AROUND_A_FAULT:]))
    record("no issue is lost", {title for title, is_taken in (switched | killed).items() if is_taken} <= set(stored))
    record("no issue is doubled", len(stored) == len(set(stored)))
