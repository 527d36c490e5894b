"""Reads from secondaries through libpq and Django, and with a JDBC driver's jar also through JDBC and Rails.

    check.py CLIENT_PORT READ_PORT [JAR]

The database `app` has a table `counter` with one row, and secondary_reads = 'on'.
"""

import os
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import psycopg

HERE = Path(__file__).parent
LOGIN = "user=demo password=demo"
ROUNDS = 20
LIMIT_S = 60
COUNT_UP = "UPDATE counter SET n = n + 1 RETURNING n"


def value(connection: psycopg.Connection[Any], sql: str) -> Any:
    return connection.execute(sql.encode()).fetchall()[0][0]


def wait_for(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + LIMIT_S
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"{what}: not within {LIMIT_S} s")
        time.sleep(0.1)


def check_session_attributes(client_port: str, read_port: str) -> None:
    for wanted, expected in [
        ("standby", read_port),
        ("prefer-standby", read_port),
        ("read-only", read_port),
        ("primary", client_port),
        ("read-write", client_port),
    ]:
        for ports in [f"{client_port},{read_port}", f"{read_port},{client_port}"]:
            address = f"host=127.0.0.1,127.0.0.1 port={ports} target_session_attrs={wanted}"
            with psycopg.connect(f"{address} dbname=app {LOGIN}") as connection:
                assert str(connection.info.port) == expected, (wanted, ports)


def check_pipelines(client_port: str, read_port: str) -> None:
    """Each read joins a pipeline whose earlier read is still running."""
    with (
        psycopg.connect(f"host=127.0.0.1 port={client_port} dbname=app {LOGIN}", autocommit=True) as writer,
        psycopg.connect(f"host=127.0.0.1 port={read_port} dbname=app {LOGIN}", autocommit=True) as reader,
    ):
        wait_for("a session on a secondary", lambda: bool(value(reader, "SELECT pg_is_in_recovery()")))
        with reader.pipeline():
            reads = []
            for _ in range(ROUNDS):
                committed = value(writer, COUNT_UP)
                reads.append((committed, reader.execute("SELECT n, pg_sleep(0.005) FROM counter")))
        for committed, cursor in reads:
            assert cursor.fetchall()[0][0] >= committed


def check_large_objects(read_port: str) -> None:
    """The driver calls the server's function without a statement."""
    import psycopg2

    try:
        psycopg2.connect(f"host=127.0.0.1 port={read_port} dbname=app {LOGIN}").lobject(mode="w")
    except psycopg2.OperationalError as error:
        assert "This is a reading session" in str(error), error
    else:
        sys.exit("a reading session has created a large object")


class Router:
    def db_for_read(self, model: object, **hints: object) -> str:
        return "reading"

    def db_for_write(self, model: object, **hints: object) -> str:
        return "default"


def check_django(client_port: str) -> None:
    import django  # type: ignore[import-not-found]
    from django.conf import settings  # type: ignore[import-not-found]
    from django.db import InternalError, connections, models  # type: ignore[import-not-found]

    database = {"ENGINE": "django.db.backends.postgresql", "HOST": "127.0.0.1", "PORT": client_port}
    database |= {"USER": "demo", "PASSWORD": "demo"}
    databases = {"default": database | {"NAME": "app"}, "reading": database | {"NAME": "app~read"}}
    settings.configure(DATABASES=databases, DATABASE_ROUTERS=[Router()])
    django.setup()

    class Note(models.Model):  # type: ignore[misc]
        class Meta:
            app_label = "reading"

    with connections["default"].schema_editor() as editor:
        editor.create_model(Note)
    for count in range(1, ROUNDS):
        assert Note.objects.get(pk=Note.objects.create().pk)
        # Outside a transaction this declares a cursor WITH HOLD.
        assert len(list(Note.objects.iterator(chunk_size=3))) == count
    try:
        Note.objects.using("reading").create()
    except InternalError as error:
        assert "This is a reading session" in str(error), error
    else:
        sys.exit("Django has written through the reading session")


def main() -> None:
    client_port, read_port, *jar = sys.argv[1:]
    check_session_attributes(client_port, read_port)
    check_pipelines(client_port, read_port)
    check_large_objects(read_port)
    check_django(client_port)
    print("libpq and Django read from secondaries")
    if jar:
        java = ["java", "-XX:TieredStopAtLevel=1", str(HERE / "Reading.java"), client_port, read_port]
        subprocess.run(java, env=os.environ | {"CLASSPATH": jar[0]}, check=True)
        subprocess.run(["ruby", str(HERE / "reading.rb"), client_port], check=True)


if __name__ == "__main__":
    main()
