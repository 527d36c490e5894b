"""Runs one program's checks: `python -m tools NAME PROGRAM`."""

import sys
import tempfile
from pathlib import Path

from . import gitea, monitors

CHECKS = {
    "gitea": gitea.check,
    "pg_activity": monitors.pg_activity,
    "pgbouncer_exporter": monitors.pgbouncer_exporter,
    "postgres_exporter": monitors.postgres_exporter,
    "pytest-postgresql": monitors.pytest_postgresql,
}

with tempfile.TemporaryDirectory(prefix="qs-") as work:
    CHECKS[sys.argv[1]](sys.argv[2], Path(work))
