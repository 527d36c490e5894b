"""Plants functions that record who runs them, uses every feature, and lists the runs that had too many rights."""

import argparse
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import psycopg
from features import FEATURES
from records import OWNER
from scene import WRITE, Scene, sql, until

KINDS = {
    *("index predicate", "index expression", "statistics", "partition key", "check", "default", "generated column"),
    *("domain", "cast", "policy", "view", "materialized view", "trigger", "event trigger", "search path"),
}
USE_ALL_PLANTS = f"""BEGIN; {WRITE};
    ALTER TABLE planted.keyed FORCE ROW LEVEL SECURITY;
    SELECT mood::text, zero, current_database() FROM planted.keyed, planted.parted, planted.shown;
    REFRESH MATERIALIZED VIEW planted.stored;
    ROLLBACK"""
# The daemon copies an instance's messages to its log in the background. A later one counts for the next feature.
LOG_DELAY_S = 0.2


def control(scene: Scene, owner_url: str, superuser_url: str, kinds: set[str]) -> None:
    """Shows that every kind of plant records, and that a run by the superuser counts as a violation."""
    records = scene.records
    time.sleep(LOG_DELAY_S)
    start = len(records.read())
    sql(owner_url, USE_ALL_PLANTS)
    for kind in kinds:
        until(f"the {kind} records", lambda: any(run.kind == kind for run in records.read()[start:]))
    sql(superuser_url, "BEGIN READ ONLY; SELECT planted.zero('control'); ROLLBACK")
    time.sleep(LOG_DELAY_S)
    controls = [run for run in records.read() if run.kind == "control"]
    assert records.violations(controls, set()), "a run by the superuser went unnoticed"
    records.runs = [run for run in records.runs if run not in controls]


def run_features(scene: Scene, names: list[str]) -> list[str]:
    records = scene.records
    faults = [f"planting: {fault}" for fault in records.violations(records.read(), set())]
    loaded: set[Path] = set()
    for name in names:
        began = time.monotonic()
        start = len(records.runs)
        earlier_logs = set(records.logs)
        try:
            FEATURES[name].steps(scene)
            scene.settle()
        except (AssertionError, OSError, psycopg.Error, subprocess.TimeoutExpired) as error:
            faults.append(f"{name}: failed: {error!r}")
        time.sleep(LOG_DELAY_S)
        runs = records.read()[start:]
        if FEATURES[name].loads:
            loaded |= set(records.logs) - earlier_logs
        faults += [f"{name}: {fault}" for fault in records.violations(runs, loaded)]
        print(f"{name}: {len(runs)} runs in {time.monotonic() - began:.1f} s", flush=True)
    return faults


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("quorate", type=Path)
    parser.add_argument("demo", type=Path, help="the directory of a running demo")
    parser.add_argument("--full", action="store_true", help="run all features, which needs the other options")
    parser.add_argument("--region", type=Path, help="the directory of a second demo")
    parser.add_argument("--source-port", type=int, help="the port of a plain PostgreSQL to import from")
    for name in ("--source-log", "--pg-bin", "--upgrade-pg-bin"):
        parser.add_argument(name, type=Path)
    options = parser.parse_args()
    names = [name for name, feature in FEATURES.items() if options.full or feature.is_quick]
    if chosen := os.environ.get("PLANTED_FEATURES"):
        names = chosen.split(",")

    with tempfile.TemporaryDirectory(dir="/tmp") as directory:
        scene = Scene(options, Path(directory))
        sql(scene.url("demo"), f"CREATE ROLE {OWNER} LOGIN PASSWORD '{OWNER}'")
        scene.plant("app")
        control(scene, scene.url(OWNER), scene.superuser_url(), KINDS)
        if options.full:
            scene.plant_at_source()
            # Only a superuser can create an event trigger there.
            control(scene, scene.source_url(OWNER), scene.source_url("quorate"), KINDS - {"event trigger"})
        faults = run_features(scene, names)
    sys.exit("\n".join(faults) or 0)


if __name__ == "__main__":
    main()
