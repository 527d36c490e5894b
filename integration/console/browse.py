"""Uses the console of a demo in Chromium, and leaves it without a majority: browse.py DEMO_JSON SCREENSHOTS."""

import os
import re
import signal
import sys
from pathlib import Path

import psycopg
from axe_playwright_python.sync_playwright import Axe  # type: ignore[import-not-found]
from demo import LIMIT_S, Demo, launch, log_in, until
from playwright.sync_api import Browser, Page, expect, sync_playwright

VIEWS = ["", "/nodes", "/databases", "/databases/demo.app", "/tenants", "/tenants/demo", "/events"]
HOSTILE = "<img src=x onerror=alert(1)>"


class Session:
    """A browser's tab, which notes every error and every request to another origin."""

    def __init__(self, browser: Browser, demo: Demo, pictures: Path, scheme: str = "http") -> None:
        self.demo, self.pictures, self.scheme = demo, pictures, scheme
        self.page: Page = browser.new_context(ignore_https_errors=True).new_page()
        self.page.set_default_timeout(1000 * LIMIT_S)
        self.errors: list[str] = []
        origin = demo.console("", scheme)
        self.page.on("console", lambda said: self.errors.extend([said.text] if said.type == "error" else []))
        self.page.on("pageerror", lambda error: self.errors.append(error.message))
        self.page.on("dialog", lambda dialog: self.errors.append(dialog.message))
        self.page.on("request", lambda sent: self.errors.extend([] if sent.url.startswith(origin) else [sent.url]))

    def open(self, path: str) -> None:
        self.page.goto(self.demo.console(path, self.scheme))

    def shows(self, text: str) -> None:
        expect(self.page.get_by_role("main")).to_contain_text(text, use_inner_text=True, timeout=1000 * LIMIT_S)

    def expect_refusal(self) -> None:
        """Chromium logs the status of a page that refuses."""
        assert len(self.errors) == 1 and "403" in self.errors.pop(), self.errors

    def findings(self) -> list[str]:
        # axe would fetch the style sheet again, from a frame of its own.
        found = Axe().run(self.page, options={"resultTypes": ["violations"], "preload": False}).response["violations"]
        return [f"{one['id']}: {one['nodes'][0]['html']}: {one['nodes'][0]['failureSummary']}" for one in found]

    def examine(self, name: str) -> None:
        for width, is_dark in [(1280, False), (400, True), (1280, True), (400, False)]:
            self.page.set_viewport_size({"width": width, "height": 800})
            self.page.emulate_media(color_scheme="dark" if is_dark else "light")
            self.page.screenshot(path=self.pictures / f"{name}-{width}{'-dark' * is_dark}.png", full_page=True)
            assert self.page.evaluate("document.documentElement.scrollWidth") <= width, f"{name} is too wide"
            if (width == 400) == is_dark:
                assert not (findings := self.findings()), (name, width, findings)
        self.page.set_viewport_size({"width": 1280, "height": 800})
        assert not self.errors, (name, self.errors)

    def examine_views(self, state: str, text: str) -> None:
        for view in VIEWS:
            self.open(view)
            expect(self.page.locator("body")).to_contain_text(text, timeout=1000 * LIMIT_S)
            self.examine(state + (view.replace("/", "-") or "-overview"))

    def press(self, name: str) -> None:
        """Reaches a link or a button by the keyboard alone."""
        for _ in range(100):
            self.page.keyboard.press("Tab")
            if self.page.evaluate("(e => e.ariaLabel || e.textContent)(document.activeElement)") == name:
                with self.page.expect_navigation():
                    self.page.keyboard.press("Enter")
                return
        raise AssertionError(f"the keyboard does not reach {name}")

    def run_action(self, name: str, statement: str) -> None:
        self.shows(statement)
        self.examine(f"check-{name}")
        self.press("Run this statement")
        self.shows("has accepted")


def logins(tab: Session) -> None:
    log_in(tab.page, tab.demo.console("/nodes"), "admin", "wrong")
    tab.shows("Password authentication failed")
    tab.expect_refusal()
    tab.examine("login")
    tab.page.get_by_label("Password").focus()
    tab.page.keyboard.type("admin\n")
    tab.shows("Fault domain")
    tab.page.evaluate("document.querySelector('main').append(document.createElement('input'))")
    assert any(finding.startswith("label") for finding in tab.findings()), "axe has missed a planted error"


def actions(tab: Session, demo: Demo) -> None:
    before = demo.primaries()["demo.app"]
    tab.open("")
    for name in ["Databases", "demo.app", "Switch over demo.app"]:
        tab.press(name)
    tab.page.get_by_label("New primary").select_option(index=1)
    expect(tab.page.get_by_role("button", name="Run")).to_be_disabled()
    chosen = tab.page.get_by_label("New primary").input_value()
    tab.press("Check again")
    tab.run_action("switchover", f"SWITCHOVER DATABASE demo.app TO {chosen}")
    expect(tab.page.get_by_role("row").nth(1)).to_contain_text(re.compile("switchover.*done"), timeout=1000 * LIMIT_S)
    tab.examine("done-switchover")
    assert demo.primaries()["demo.app"] == chosen != before

    until("health", lambda: demo.rows("SHOW STATUS")[0]["state"] == "healthy")
    tab.open("/databases/demo.app")
    tab.press("Restore demo.app")
    tab.shows("It takes about")
    tab.run_action("restore", "RESTORE DATABASE demo.app TO demo.app_restored")
    until("the restore", lambda: all(row["state"] == "done" for row in demo.rows("SHOW OPERATIONS")))
    with psycopg.connect(demo.url, dbname="app_restored") as restored:
        assert restored.execute("SELECT count(*) FROM orders").fetchone() != (0,)

    for name in "bc":
        demo.operate(f"CREATE DATABASE demo.{name}")
    copies = [row for row in demo.rows("SHOW REPLICAS") if row["node"] == chosen and row["role"] == "secondary"]
    for copy in copies:
        demo.operate(f"SWITCHOVER DATABASE demo.{copy['database']} TO {chosen}")
    until("health", lambda: len(demo.rows("SHOW STATUS")) == 1)
    crowded = list(demo.primaries().values()).count(chosen)
    tab.open("/nodes")
    tab.press("Rebalance")
    pictures = tab.page.get_by_role("figure")
    expect(pictures.first).to_contain_text(f"{chosen}{crowded} of")
    expect(pictures.last).not_to_contain_text(f"{chosen}{crowded} of")
    tab.run_action("rebalance", "REBALANCE")
    demo.rows("WAIT REBALANCE")
    assert list(demo.primaries().values()).count(chosen) < crowded

    until("health", lambda: len(demo.rows("SHOW STATUS")) == 1)
    drained = demo.primaries()["demo.b"]
    tab.open("/nodes")
    tab.press(f"Drain {drained}")
    tab.shows(f"{drained} can be drained")
    tab.run_action("drain", f"DRAIN NODE {drained} FOR RESTART")
    tab.shows(": done")
    assert drained not in demo.primaries().values()
    tab.open("/nodes")
    tab.press(f"Undrain {drained}")
    tab.run_action("undrain", f"UNDRAIN NODE {drained}")
    demo.rows("WAIT REBALANCE")
    until("health", lambda: len(demo.rows("SHOW STATUS")) == 1)


def refusals(tab: Session, demo: Demo) -> None:
    demo.rows("CREATE OPERATOR guest ROLE viewer PASSWORD 'guest'")
    log_in(tab.page, demo.console("", "https"), "guest", "guest")
    tab.shows("The cluster is")
    targets = {"switchover": "demo.app", "restore": "demo.app", "drain": "n2", "undrain": "n2", "rebalance": ""}
    for action, target in targets.items():
        tab.open(f"/actions/{action}?target={target}")
        tab.shows("and you have viewer")
        button = tab.page.get_by_role("button", name="Run")
        expect(button).to_be_disabled()
        button.evaluate("button => button.form.submit()")
        tab.shows("Permission denied")
        tab.expect_refusal()
    tab.examine("refused")
    assert sum(row["outcome"] == "denied" for row in demo.rows("SHOW EVENTS")) == len(targets)


def faults(browser: Browser, demo: Demo, pictures: Path) -> None:
    lost = demo.primaries()["demo.app"]
    demo.entry = lost
    of_lost = Session(browser, demo, pictures)
    log_in(of_lost.page, demo.console(), "admin", "admin")
    of_lost.shows("The cluster is")
    demo.entry = next(name for name in demo.nodes if name != lost)
    tab = Session(browser, demo, pictures)
    log_in(tab.page, demo.console(), "admin", "admin")
    tab.shows("The cluster is healthy")

    # A failover is over before a page has loaded, unless it is held up.
    demo.rows("ALTER DATABASE demo.app SET failover = 'suspended'")
    os.kill(demo.nodes[lost]["pid"], signal.SIGKILL)
    tab.shows("The cluster is critical")
    tab.shows("ALTER DATABASE demo.app SET failover = automatic")
    of_lost.shows(f"{lost} does not answer")
    of_lost.page.screenshot(path=pictures / "offline.png")
    of_lost.page.close()
    tab.examine_views("failover", "critical")
    tab.open("/events?q=failover+demo.app")
    tab.page.get_by_role("searchbox").press_sequentially("typed ")
    typed = tab.page.get_by_role("searchbox").input_value()
    demo.rows("ALTER DATABASE demo.app RESET failover")
    tab.shows("promote")
    expect(tab.page.get_by_role("searchbox")).to_be_focused()
    expect(tab.page.get_by_role("searchbox")).to_have_value(typed)
    tab.examine("failed-over")

    for name in demo.nodes.keys() - {lost, demo.entry}:
        os.kill(demo.nodes[name]["pid"], signal.SIGKILL)
    tab.shows("No majority")
    tab.examine_views("no-majority", "was last confirmed")


def main(description: Path, pictures: Path) -> None:
    demo = Demo(description)
    pictures.mkdir(exist_ok=True)
    demo.rows("ALTER CLUSTER SET balance_count = 1")
    demo.rows("ALTER SERVER demo SET BUDGET (sessions = 20, storage = '1GB')")
    demo.rows(f"GRANT LOGIN ON SERVER demo REASON '{HOSTILE}'")
    with psycopg.connect(demo.url, autocommit=True) as app:
        app.execute("CREATE TABLE orders AS SELECT generate_series(1, 10000) AS id")
    with sync_playwright() as playwright:
        browser = launch(playwright)
        tab = Session(browser, demo, pictures)
        logins(tab)
        actions(tab, demo)
        tab.examine_views("healthy", "healthy")
        tab.shows(HOSTILE)
        tab.press("Log out")
        tab.shows("Use a login")
        refusals(Session(browser, demo, pictures, "https"), demo)
        faults(browser, demo, pictures)


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
