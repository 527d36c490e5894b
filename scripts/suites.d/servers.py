"""The two servers. Each yields the environment of a client whose login owns the database `app`."""

import contextlib
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

START_LIMIT_S = 120
STOP_LIMIT_S = 60


def programs():
    given = os.environ.get("QUORATE_PG_BIN")
    if not given and not shutil.which("pg_config"):
        sys.exit("suites: no pg_config: run scripts/setup --drivers, or set QUORATE_PG_BIN")
    return Path(given or subprocess.check_output(["pg_config", "--bindir"], text=True).strip())


def without_defaults():
    return {name: value for name, value in os.environ.items() if not name.startswith("PG")}


def client(port):
    login = {"PGHOST": "127.0.0.1", "PGPORT": str(port), "PGUSER": "demo", "PGPASSWORD": "demo", "PGDATABASE": "app"}
    # Without TLS on both sides. Rails runs pg_dump and psql from PATH.
    return {**without_defaults(), **login, "PGSSLMODE": "disable", "PATH": f"{programs()}:{os.environ['PATH']}"}


@contextlib.contextmanager
def running(command, work, ready, **options):
    """Runs a server, from the moment that its log has the text `ready`."""
    log = Path(work, "log")
    with log.open("w") as file:
        server = subprocess.Popen(command, stdout=file, stderr=file, env=without_defaults(), **options)
    try:
        deadline = time.monotonic() + START_LIMIT_S
        while ready not in log.read_text():
            if server.poll() is not None or time.monotonic() > deadline:
                sys.exit(f"suites: {command[0]} did not start:\n{log.read_text()}")
            time.sleep(0.2)
        yield
    finally:
        server.send_signal(signal.SIGINT)
        server.wait(STOP_LIMIT_S)


@contextlib.contextmanager
def plain(port):
    """PostgreSQL with an ordinary role that may create databases and roles."""
    directory = programs()
    with tempfile.TemporaryDirectory(prefix="qs-") as work:
        owner = {"cwd": work}
        if os.geteuid() == 0:
            shutil.chown(work, "postgres")
            owner.update(user="postgres", group="postgres", extra_groups=[])
        initdb = [directory / "initdb", "-N", "-U", "postgres", "-E", "UTF8", "--locale=C.UTF-8", "data"]
        initdb += ["--auth-local=trust", "--auth-host=scram-sha-256"]
        subprocess.run(initdb, check=True, stdout=subprocess.DEVNULL, env=without_defaults(), **owner)
        postgres = [directory / "postgres", "-D", "data", "-F", "-h", "127.0.0.1", "-p", str(port), "-k", work]
        with running(postgres, work, "ready to accept connections", **owner):
            psql = [directory / "psql", "-Xq", "-v", "ON_ERROR_STOP=1", "-h", work, "-p", str(port), "-U", "postgres"]
            psql += ["-d", "template1", "-c", "CREATE ROLE demo LOGIN CREATEDB CREATEROLE PASSWORD 'demo'"]
            psql += ["-c", "CREATE DATABASE app OWNER demo"]
            # Django's postgres_tests do not start without it, and only a superuser may create it.
            psql += ["-c", "CREATE DATABASE with_bloom IS_TEMPLATE true", "-c", r"\connect with_bloom"]
            psql += ["-c", "CREATE EXTENSION bloom"]
            subprocess.run(psql, check=True, env=without_defaults())
            yield {**client(port), "DJANGO_TEMPLATE": "with_bloom"}


@contextlib.contextmanager
def quorate(daemon, port):
    """A demo cluster with the administrator of its logical server."""
    with tempfile.TemporaryDirectory(prefix="qs-") as work:
        os.chmod(work, 0o755)
        demo = [daemon, "demo", "--nodes", "3", "--dir", f"{work}/demo", "--base-port", str(port)]
        with running(demo, work, "\nready"):
            yield {**client(port), "ADMIN_URL": f"postgresql://admin:admin@127.0.0.1:{port + 100}/quorate"}
