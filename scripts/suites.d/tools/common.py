"""What the checks share."""

import contextlib
import csv
import os
import socket
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterator
from typing import Any

START_LIMIT_S = 180
# Of the admin port. Plain PostgreSQL has none.
ADMIN_URL = os.environ.get("ADMIN_URL")


def record(name: str, has_passed: bool) -> None:
    print(f"{name}: {'ok' if has_passed else 'FAILED'}", flush=True)
    if has_passed:
        with open(os.environ["PASSED"], "a") as file:
            print(name, file=file)


def sql(statement: str, target: str = "app") -> list[dict[str, str]]:
    output = subprocess.check_output(["psql", "-Xq", "--csv", "-c", statement, target], text=True)
    return list(csv.DictReader(output.splitlines()))


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])


def until(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + START_LIMIT_S
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            if holds():
                return
        time.sleep(0.2)
    raise TimeoutError(what)


def fetch(request: str | urllib.request.Request) -> str:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60) as reply:
        return str(reply.read().decode())


@contextlib.contextmanager
def serving(command: list[str], url: str, **options: Any) -> Iterator[None]:
    """Runs a program, from the moment that it answers at `url`."""
    with subprocess.Popen(command, **options) as server:
        try:
            until(f"{command[0]} answers", lambda: fetch(url))
            yield
        finally:
            server.terminate()
