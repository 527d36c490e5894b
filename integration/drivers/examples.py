"""Runs the programs of docs/examples.md as they are printed there, and checks what they did.

Each must pay exactly once through three errors and the loss of its node, and must not retry a payment that is refused.
PGUSER, PGPASSWORD and PGDATABASE give the login; CLASSPATH, NODE_PATH and GOPATH the drivers.
"""

import argparse
import asyncio
import importlib.util
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import psycopg

sys.dont_write_bytecode = True
from dying_node import DyingNode

HERE = Path(__file__).resolve().parent
PAGE = HERE.parents[1] / "docs/examples.md"
RUN_LIMIT_S = 90

# Sequences count the attempts, because a rollback does not undo them. The fourth commits, and its reply is lost.
FAULTS = """
CREATE FUNCTION fail_insert() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    IF nextval(quote_ident(NEW.key)) = 1 AND NEW.account <> 'nobody' THEN RAISE SQLSTATE '40001'; END IF;
    RETURN NEW;
END $$;
CREATE FUNCTION fail_commit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    IF pg_sequence_last_value(quote_ident(NEW.key)) = 2 THEN RAISE SQLSTATE '40001'; END IF;
    IF pg_sequence_last_value(quote_ident(NEW.key)) = 3 THEN RAISE SQLSTATE '08007'; END IF;
    RETURN NULL;
END $$;
CREATE TRIGGER fail_insert BEFORE INSERT ON payments FOR EACH ROW EXECUTE FUNCTION fail_insert();
CREATE CONSTRAINT TRIGGER fail_commit AFTER INSERT ON payments INITIALLY DEFERRED
    FOR EACH ROW EXECUTE FUNCTION fail_commit();
"""
EFFECT = """
SELECT pg_sequence_last_value(quote_ident(%(key)s)), (SELECT count(*) FROM payments WHERE key = %(key)s),
    (SELECT balance FROM accounts WHERE name = %(key)s)
"""


def read_page():
    """The schema, and the program under each heading."""
    opening, *sections = re.split(r"^## ", PAGE.read_text(), flags=re.M)
    blocks = re.compile(r"^```\w+\n(.*?)^```$", re.M | re.S)
    programs = {}
    for section in sections:
        (programs[section.partition("\n")[0]],) = blocks.findall(section)
    return blocks.findall(opening)[0], programs


def has_modules(*names):
    return all(map(importlib.util.find_spec, names))


def libpq_flags():
    if not shutil.which("pg_config"):
        return None
    include, lib = subprocess.check_output(["pg_config", "--includedir", "--libdir"], text=True).splitlines()
    return Path(include, "libpq-fe.h").exists() and [f"-I{include}", f"-L{lib}", "-lpq"]


def recipes(rust):
    """By heading: whether the driver is here, the file's name, the command that builds it, and the one that runs it."""
    python = [sys.executable, "pay.py"]
    libpq = libpq_flags()
    quick = "-XX:TieredStopAtLevel=1"
    java = ["java", quick, "-cp", os.environ.get("CLASSPATH", "") + ":.", "Pay"]
    return {
        "psql": (True, "pay.sh", None, ["sh", "pay.sh"]),
        "libpq": (libpq, "pay.c", ["cc", "-Wall", "-Werror", "pay.c", "-o", "pay", *(libpq or [])], ["./pay"]),
        "JDBC": ("CLASSPATH" in os.environ, "Pay.java", ["javac", "-J" + quick, "Pay.java"], java),
        "psycopg": (has_modules("psycopg_pool"), "pay.py", None, python),
        "asyncpg": (has_modules("asyncpg"), "pay.py", None, python),
        "Django": (has_modules("django", "psycopg_pool"), "pay.py", None, python),
        "Go": ("GOPATH" in os.environ, "pay.go", ["go", "build", "-ldflags=-w", "-o", "pay", "pay.go"], ["./pay"]),
        "Node": ("NODE_PATH" in os.environ, "pay.js", None, ["node", "pay.js"]),
        # Built beside the other Rust drivers, from a copy.
        "Rust": (True, "pay.rs", ["diff", "pay.rs", HERE / "rust/src/bin/pay.rs"], [rust]),
    }


async def run(command, directory, nodes=()):
    """The exit status and the output."""
    variables = {**os.environ, "NODES": ",".join(nodes), "PGSSLMODE": "disable"}
    process = await asyncio.create_subprocess_exec(
        *command, cwd=directory, env=variables, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
    )
    try:
        output, _ = await asyncio.wait_for(process.communicate(), RUN_LIMIT_S)
    except asyncio.TimeoutError:
        process.kill()
        raise AssertionError(f"{command} did not end within {RUN_LIMIT_S} s") from None
    return process.returncode, output.decode(errors="replace")


async def check(name, text, recipe, nodes, observer):
    _, file, build, command = recipe
    refused = f"{name} refused"
    await observer.execute(
        f"""CREATE SEQUENCE "{name}"; CREATE SEQUENCE "{refused}"; INSERT INTO accounts VALUES ('{name}')"""
    )

    async def effect(key):
        return await (await observer.execute(EFFECT, {"key": key})).fetchone()

    with tempfile.TemporaryDirectory() as directory:
        Path(directory, file).write_text(text)
        if build:
            status, output = await run(build, directory)
            assert status == 0, f"{build} failed:\n{output}"

        async with DyingNode(nodes[0]) as first:
            status, output = await run([*command, name, name], directory, [first.address, *nodes[1:]])
        assert status == 0, f"it gave up:\n{output}"
        assert first.died, "it never committed through its first node"
        # The fifth attempt finds the key. Django looks it up instead of inserting it.
        expected = (4 if name == "Django" else 5, 1, 100)
        found = await effect(name)
        assert found == expected, f"inserts, payments and balance are {found}, not {expected}"

        status, output = await run([*command, refused, "nobody"], directory, nodes)
        assert status != 0 and re.search("23503|payments_account_fkey", output), f"no refusal:\n{output}"
        found = await effect(refused)
        assert found == (1, 0, None), f"after a refusal, inserts, payments and balance are {found}"


async def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--all", action="store_true", help="a missing driver is an error")
    parser.add_argument("--psql", type=Path, required=True)
    parser.add_argument("--rust", type=Path, required=True, help="the built Rust example")
    parser.add_argument("nodes", nargs="+", metavar="HOST:PORT")
    args = parser.parse_args()
    os.environ["PATH"] += f":{args.psql.parent}"

    schema, programs = read_page()
    known = recipes(args.rust.resolve())
    assert programs.keys() == known.keys(), f"the page has {list(programs)}, the test {list(known)}"
    missing = [name for name, (is_here, *_) in known.items() if not is_here]
    if missing:
        # Where pip does not work, scripts/setup cannot bring Django and the pool.
        if args.all and not Path(sys.prefix, "of-the-system").exists():
            sys.exit(f"no {missing} here: run scripts/setup --drivers")
        print(f"examples left out, not installed: {missing}")

    names = [name for name in known if name not in missing]
    async with await psycopg.AsyncConnection.connect(f"postgresql://{args.nodes[-1]}", autocommit=True) as observer:
        await observer.execute(schema + FAULTS)
        checks = (check(name, programs[name], known[name], args.nodes, observer) for name in names)
        errors = await asyncio.gather(*checks, return_exceptions=True)
    for name, error in zip(names, errors):
        print(f"example {name}: " + (f"{type(error).__name__}: {error}" if error else "paid once"))
    sys.exit(any(errors))


asyncio.run(main())
