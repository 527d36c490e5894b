"""The ways into a demo cluster. Arguments of the calling program: the demo's directory and the quorate binary."""

import base64
import http.client
import json
import os
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import psycopg
from psycopg.rows import DictRow, dict_row

Session = psycopg.Connection[DictRow]

DIRECTORY = Path(sys.argv[1])
BINARY = sys.argv[2]
NODES = {node["name"]: node for node in json.loads((DIRECTORY / "demo.json").read_text())["nodes"]}
LIMIT_S = 60
# Logins fail only at this node, because another step of the scenario counts the failures at n1.
LOGIN_NODE = "n2"


def port(kind: str, node: str = "n1") -> int:
    return int(str(NODES[node][kind]).rsplit(":", 1)[-1])


def connect(url: str) -> Session:
    return psycopg.connect(url, autocommit=True, row_factory=dict_row, prepare_threshold=None)


def operator(name: str = "admin", password: str = "admin", node: str = "n1", database: str = "quorate") -> Session:
    return connect(f"postgresql://{name}:{password}@127.0.0.1:{port('admin', node)}/{database}")


def tenant_url(name: str = "demo", password: str = "demo", node: str = "n1") -> str:
    return f"postgresql://{name}:{password}@127.0.0.1:{port('client', node)}/demo.app"


def rows(session: Session, statement: str) -> list[DictRow]:
    cursor = session.execute(statement)
    return cursor.fetchall() if cursor.description else []


def refused(session: Session, statement: str) -> None:
    try:
        session.execute(statement)
    except psycopg.Error as error:
        assert error.sqlstate, f"{statement}: {error}"
    else:
        raise AssertionError(f"accepted: {statement}")


def update_maps() -> None:
    """A node knows a new operator or token only once its map has caught up, which this listing waits for."""
    for node in NODES:
        with operator(node=node) as admin:
            rows(admin, "SHOW OPERATORS")


def superuser(admin: Session) -> Session:
    databases = rows(admin, "SHOW DATABASES")
    [primary] = [row["primary"] for row in databases if (row["server"], row["database"]) == ("demo", "app")]
    with operator(node=primary) as there:
        return connect(rows(there, "GRANT SUPERUSER ON demo.app REASON 'a test'")[0]["url"])


def command(*words: str) -> subprocess.CompletedProcess[str]:
    """Runs the command line against the socket of n1."""
    line = [BINARY, *words, "--config", str(DIRECTORY / "n1/node.toml")]
    environment = {name: value for name, value in os.environ.items() if name != "QUORATE_URL"}
    return subprocess.run(line, capture_output=True, text=True, timeout=LIMIT_S, env=environment)


def request(
    path: str, headers: dict[str, str], body: str | None = None, source: str = "127.0.0.1"
) -> tuple[http.client.HTTPResponse, str]:
    connection = http.client.HTTPConnection("127.0.0.1", port("http", LOGIN_NODE), LIMIT_S, (source, 0))
    connection.request("GET" if body is None else "POST", path, body, headers)
    response = connection.getresponse()
    text = response.read().decode()
    connection.close()
    return response, text


def api(login: str, statement: str, *parameters: str, source: str = "127.0.0.1") -> int:
    """Returns the status. The login is name:password or a token."""
    proof = f"Basic {base64.b64encode(login.encode()).decode()}" if ":" in login else f"Bearer {login}"
    body = json.dumps({"statement": statement, "parameters": parameters})
    return request("/api/v1/execute", {"Authorization": proof}, body, source)[0].status


def console_cookie(name: str, password: str) -> str:
    response, _ = request("/console/login", {}, urlencode({"user": name, "password": password}))
    return response.getheader("set-cookie", "").split(";")[0]


def until(what: str, probe: Callable[[], Any]) -> None:
    deadline = time.monotonic() + LIMIT_S
    while not probe():
        assert time.monotonic() < deadline, f"not in time: {what}"
        time.sleep(0.1)
