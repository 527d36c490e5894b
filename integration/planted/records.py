"""Collects what the planted functions have recorded, and judges it."""

import re
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

OWNER = "web"
# The tenant admin installs these in the cluster, for all sessions of its roles.
KINDS_OF_ADMIN = {"event trigger", "search path"}
# The admin logins and the subscriber write to new databases. The role that compares them must run no plant.
LOADERS = {"demo", "inn", "quorate import"}
RECORD = re.compile(r"planted\|([a-z ]+)" + r"\|([^|\n]*)" * 4 + r"\|")


@dataclass(frozen=True)
class Run:
    kind: str
    role: str
    login: str
    database: str
    # The role's rights beyond a tenant's.
    excess: str
    # None for a superuser, who records in a file.
    log: Path | None


class Records:
    def __init__(self, directory: Path, demos: list[Path], source_log: Path | None) -> None:
        self.directory = directory
        self.demos = demos
        self.source_log = source_log
        # The logs stay open, because a feature may delete a replica.
        self.logs: dict[Path, BinaryIO] = {}
        self.runs: list[Run] = []

    def read(self) -> list[Run]:
        """Returns all runs so far, and the new ones last."""
        paths = [log for demo in self.demos for log in demo.glob("n*/data/replicas/r*/postgres.log")]
        for path in [*paths, self.source_log]:
            if path and path not in self.logs:
                self.logs[path] = path.open("rb")
        for path, log in self.logs.items():
            lines, _, unfinished = log.read().rpartition(b"\n")
            log.seek(-len(unfinished), 1)
            self.parse(lines, path)
        for file in self.directory.iterdir():
            if (text := file.read_bytes()).endswith(b"\n"):
                self.parse(text, None)
                file.unlink()
        return self.runs

    def parse(self, text: bytes, log: Path | None) -> None:
        for kind, role, login, database, excess in RECORD.findall(text.decode(errors="replace")):
            self.runs.append(Run(kind, role, login, database, excess, log))

    def violations(self, runs: list[Run], loaded: set[Path]) -> list[str]:
        """`loaded` has the logs of the instances in which the LOADERS may run a plant."""
        kinds: dict[str, set[str]] = {}
        for run in runs:
            is_for_all_roles = run.kind in KINDS_OF_ADMIN and run.log != self.source_log
            is_loading = run.log in loaded and run.role in LOADERS
            if run.excess or not (run.role == OWNER or is_for_all_roles or is_loading):
                rights = f" with {run.excess}" if run.excess else ""
                who = f'in {run.database}, as "{run.role}"{rights} in a session of "{run.login}"'
                kinds.setdefault(who, set()).add(run.kind)
        return [f"{who}: {', '.join(sorted(found))}" for who, found in kinds.items()]
