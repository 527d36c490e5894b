"""Fetches the pinned suites, and what they need, into the cache directory."""

import functools
import hashlib
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "quorate/suites"
# Version, and SHA-256 of the source distribution.
PINS = {
    "django": ("5.2.20", "37a2895b4039ad388ffc8fb62603aba497b0c2fe884eb40ead3e8ad7a3ccad57"),
    "asyncpg": ("0.30.0", "c551e9928ab6707602f44811817f82ba3c446e018bfe1d3abecc8ba5f3eac851"),
}
PACKAGES = [f"{name}=={version}" for name, (version, _) in PINS.items()] + ["psycopg[binary,pool]==3.2.*", "tblib", "distro"]
PACKAGES += ["pytest-postgresql==7.0.2", "pg_activity==3.6.1", "psycopg2-binary", "prometheus_client", "PyYAML", "python-json-logger"]
# A later one waits for answers from the terminal, which the check of pg_activity does not give.
PACKAGES += ["blessed==1.20.0"]
PIP = ["-m", "pip", "--quiet", "--disable-pip-version-check"]


@functools.cache
def python():
    """A Python with the pinned packages."""
    venv = CACHE / "venv"
    program, installed = venv / "bin/python", venv / "installed"
    if not installed.exists() or installed.read_text().split() != PACKAGES:
        print(f"suites: making a venv in {venv}", flush=True)
        subprocess.run([sys.executable, "-m", "venv", "--clear", venv], check=True)
        subprocess.run([program, *PIP, "install", *PACKAGES], check=True)
        installed.write_text("\n".join(PACKAGES))
    return program


def tests_of(name):
    """The directory `tests` of a package's sources. The rest is left out, so that it cannot shadow what is installed."""
    version, digest = PINS[name]
    kept = CACHE / f"{name}-{version}"
    if not kept.exists():
        download = [python(), *PIP, "download", "--no-deps", "--no-binary", name, f"{name}=={version}"]
        print(f"suites: getting the sources of {name} {version}", flush=True)
        with tempfile.TemporaryDirectory(dir=CACHE) as work:
            subprocess.run(download, check=True, cwd=work)
            (archive,) = Path(work).glob("*.tar.gz")
            if hashlib.sha256(archive.read_bytes()).hexdigest() != digest:
                sys.exit(f"suites: {archive.name} does not have the pinned SHA-256")
            subprocess.run(["tar", "-xf", archive, "--no-same-owner", f"{kept.name}/tests"], check=True, cwd=work)
            Path(work, kept.name).rename(kept)
    return kept / "tests"


def tool(name: str) -> Path:
    """The program of one of the checks in `tools`."""
    if name == "postgres_exporter":
        return Path(shutil.which("prometheus-postgres-exporter") or sys.exit(f"suites: no {name}: run scripts/setup --suites"))
    if name == "pgbouncer_exporter":
        # It pins a psycopg2 that does not compile with today's Python.
        subprocess.run([python(), *PIP, "install", "--no-deps", "prometheus-pgbouncer-exporter==2.1.2"], check=True)
    if name != "gitea":
        return python().with_name({"pytest-postgresql": "pytest", "pgbouncer_exporter": "pgbouncer-exporter"}.get(name, name))
    prefix = CACHE / name
    if not (prefix / "bin" / name).exists():
        if not shutil.which("micromamba"):
            sys.exit("suites: install micromamba, by which Gitea is fetched")
        print(f"suites: getting {name}", flush=True)
        create = ["micromamba", "create", "-qy", "-p", str(prefix), "--override-channels", "-c", "conda-forge"]
        subprocess.run([*create, "gitea=1.25.5"], check=True)
    return prefix / "bin" / name


def ruby():
    """A Ruby with Active Record and pg."""
    probe = ["ruby", "-e", "require 'active_record'; require 'pg'"]
    if not shutil.which("ruby") or subprocess.run(probe, stderr=subprocess.DEVNULL).returncode:
        sys.exit("suites: no Ruby with Active Record and pg: run scripts/setup --suites")
    return "ruby"
