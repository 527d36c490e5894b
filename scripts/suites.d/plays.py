"""How each suite is run. A run appends the name of each test that passes to the file $PASSED."""

import contextlib
import os
import signal
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

import sources

HERE = Path(__file__).resolve().parent
DJANGO_LABELS = ["backends", "transactions", "transaction_hooks", "select_for_update", "schema", "postgres_tests", "migrations"]
TOOLS = ["pytest-postgresql", "pg_activity", "postgres_exporter", "pgbouncer_exporter", "gitea"]
# For a run that needs the admin port: so many checks must pass.
ONLY_QUORATE = {"pgbouncer_exporter": 3}


@dataclass
class Run:
    name: str
    command: list
    directory: Path

    def log(self, out):
        return out / f"{self.name}.log"

    def results(self, out):
        return out / f"{self.name}.passed"

    def passed(self, out):
        return set(self.results(out).read_text().splitlines()) if self.results(out).exists() else set()

    def play(self, variables, out, limit):
        """Returns a summary. Tests that were not reached have not passed."""
        out.mkdir(parents=True, exist_ok=True)
        self.results(out).write_text("")
        variables = {**variables, "PASSED": str(self.results(out)), "PYTHONPATH": str(HERE)}
        variables["PYTHONPYCACHEPREFIX"] = str(sources.CACHE / "bytecode")
        began = time.monotonic()
        with self.log(out).open("w") as log:
            options = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log, "start_new_session": True}
            process = subprocess.Popen(self.command, cwd=self.directory, env=variables, **options)
        try:
            end = f"exit status {process.wait(limit)}"
        except subprocess.TimeoutExpired:
            end = "stopped at the limit"
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        return f"{len(self.passed(out))} passed in {time.monotonic() - began:.0f} s, {end}"


def django(labels, parallel):
    """A run for each label, so that a database that cannot be set up fails only its own tests."""
    command = [sources.python(), "runtests.py", "--settings=django_settings", "--noinput", "-v2", f"--parallel={parallel}"]
    return [Run(f"django-{label}", [*command, label], sources.tests_of("django")) for label in labels or DJANGO_LABELS]


def asyncpg(labels, _):
    tests = sources.tests_of("asyncpg")
    # The modules test__* check the sources and the environment.
    modules = labels or sorted(file.stem for file in tests.glob("test_[a-z]*.py"))
    command = [sources.python(), "-m", "recording", "-v", *(f"tests.{module}" for module in modules)]
    return [Run("-".join(["asyncpg", *labels]), command, tests.parent)]


def rails(*_):
    return [Run("rails", [sources.ruby(), "rails_tasks.rb"], HERE)]


def tools(labels: list[str], _: int) -> list[Run]:
    return [Run(name, [sources.python(), "-m", "tools", name, sources.tool(name)], HERE) for name in labels or TOOLS]


SUITES = {"django": django, "asyncpg": asyncpg, "rails": rails, "tools": tools}
