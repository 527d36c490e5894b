"""A running demo, and a browser for its console."""

import json
import shutil
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import psycopg
from playwright.sync_api import Browser, Page, Playwright
from psycopg.rows import dict_row

LIMIT_S = 90


class Demo:
    def __init__(self, description: Path) -> None:
        found = json.loads(description.read_text())
        self.nodes: dict[str, dict[str, Any]] = {node["name"]: node for node in found["nodes"]}
        self.url: str = found["url"]
        # The node that is asked, and whose console is shown.
        self.entry = "n1"

    def rows(self, statement: str) -> list[dict[str, Any]]:
        url = f"postgresql://admin:admin@{self.nodes[self.entry]['admin']}/quorate"
        with psycopg.connect(url, autocommit=True, row_factory=dict_row) as admin:
            cursor = admin.execute(statement.encode())
            return cursor.fetchall() if cursor.description else []

    def operate(self, statement: str) -> None:
        self.rows(f"WAIT OPERATION {self.rows(statement)[0]['operation']}")

    def primaries(self) -> dict[str, str]:
        return {f"{row['server']}.{row['database']}": row["primary"] for row in self.rows("SHOW DATABASES")}

    def console(self, path: str = "", scheme: str = "http") -> str:
        return f"{scheme}://{self.nodes[self.entry]['http']}/console{path}"


def until(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + LIMIT_S
    while not holds():
        if time.monotonic() > deadline:
            raise TimeoutError(what)
        time.sleep(0.2)


def launch(playwright: Playwright) -> Browser:
    program = shutil.which("chromium") or shutil.which("chromium-browser")
    if not program:
        raise FileNotFoundError("no Chromium: run scripts/setup --browser")
    return playwright.chromium.launch(executable_path=program)


def log_in(page: Page, address: str, user: str, password: str) -> None:
    page.goto(address)
    page.get_by_label("Operator").fill(user)
    page.get_by_label("Password").fill(password)
    page.get_by_role("button", name="Log in").click()
