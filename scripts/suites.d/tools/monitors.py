"""Programs that look at all databases of a server."""

import contextlib
import os
import pty
import re
import subprocess
import termios
from pathlib import Path

from .common import ADMIN_URL, fetch, free_port, record, serving, sql

TESTS = """
from pytest_postgresql import factories
import os, pathlib
login = {name: os.environ["PG" + name.upper()] for name in ["host", "port", "user", "password"]}
server = factories.postgresql_noproc(dbname="pytests", load=[pathlib.Path("load.sql")], **login)
database = factories.postgresql("server")

def test_first(database):
    assert database.execute("DELETE FROM loaded").rowcount == 1

test_second = test_first
"""


def pytest_postgresql(pytest: str, work: Path) -> None:
    (work / "load.sql").write_text("CREATE TABLE loaded AS SELECT 1 AS n")
    (work / "test_it.py").write_text(TESTS)
    record("each test gets a copy of the template", subprocess.run([pytest, "-v"], cwd=work, check=False).returncode == 0)
    record("the databases are dropped", not sql("SELECT datname FROM pg_database WHERE datname LIKE 'pytests%'"))


def pg_activity(program: str, _: Path) -> None:
    screen, terminal = pty.openpty()
    termios.tcsetwinsize(terminal, (40, 200))
    variables = {**os.environ, "TERM": "xterm"}
    command = ["timeout", "--foreground", "15", program, "-h", os.environ["PGHOST"], "-p", os.environ["PGPORT"], "-d", "app"]
    with subprocess.Popen(["psql", "-Xqc", "SELECT pg_sleep(14) AS watched"]):
        monitor = subprocess.Popen(command, stdin=terminal, stdout=terminal, stderr=terminal, env=variables)
        os.close(terminal)
        shown = b""
        with contextlib.suppress(OSError):
            while more := os.read(screen, 65536):
                shown += more
    print(shown[-2000:].decode(errors="replace"))
    record("it runs until it is stopped", monitor.wait() == 124)
    record("it shows a running query", b"watched" in shown)


def scrape(command: list[str], port: int, variables: dict[str, str]) -> str:
    with serving(command, f"http://127.0.0.1:{port}/", env={**os.environ, **variables}):
        series = fetch(f"http://127.0.0.1:{port}/metrics")
    print("\n".join(line for line in series.splitlines() if re.match("pg_(up|scrape|database)|pgbouncer_[upd]", line)))
    return series


def has(series: str, pattern: str) -> bool:
    return re.search(f"^{pattern}", series, re.MULTILINE) is not None


def postgres_exporter(program: str, _: Path) -> None:
    sql("CREATE DATABASE second")
    sql("CREATE TABLE exported AS SELECT 1 AS n", "second")
    url = "postgresql://demo:demo@{PGHOST}:{PGPORT}/app?sslmode=disable".format(**os.environ)
    port = free_port()
    series = scrape([program, "--auto-discover-databases", f"--web.listen-address=127.0.0.1:{port}"], port, {"DATA_SOURCE_NAME": url})
    record("it is up", has(series, "pg_up 1") and has(series, "pg_exporter_last_scrape_error 0"))
    for name in ["app", "second"]:
        record(f"{name} has a size", has(series, rf'pg_database_size_bytes{{datname="{name}".*}} [1-9]'))
    for collector in re.findall(r'^pg_scrape_collector_success{collector="(\w+)"} 1', series, re.MULTILINE):
        record(f"the collector {collector} succeeds", True)
    sql("DROP DATABASE second WITH (FORCE)")


def pgbouncer_exporter(program: str, work: Path) -> None:
    assert ADMIN_URL
    url = ADMIN_URL.replace("/quorate", "/pgbouncer?sslmode=require")
    port, config = free_port(), work / "config.yml"
    config.write_text(f"exporter_host: 127.0.0.1\nexporter_port: {port}\npgbouncers:\n  - dsn: {url}\n")
    with subprocess.Popen(["psql", "-Xqc", "SELECT pg_sleep(5)"]):
        sql("SELECT 1")
        series = scrape([program, "--config", str(config)], port, {})
    record("it is up", has(series, "pgbouncer_up[^ ]* 1"))
    record("it counts a client", has(series, r"pgbouncer_pools_client_active_connections{.*app.*} [1-9]"))
    record("it counts queries", has(series, r"pgbouncer_stats_queries_total{.*app.*} [1-9]"))
