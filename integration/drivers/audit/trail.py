"""Checks the audit trail. The arguments after those of demo_cluster name the steps."""

import json
import os
import sys
from typing import Any

import demo_cluster as demo
import psycopg
from demo_cluster import refused, rows

PASSWORD = "a-long-password-for-a-test"


def trail(*options: str) -> list[dict[str, Any]]:
    printed = demo.command("audit", "--since", "1h", "-o", "json", *options)
    assert printed.returncode == 0, printed.stderr
    return list(json.loads(printed.stdout))


def expect(*expected: dict[str, Any]) -> None:
    records = trail()
    missing = [fields for fields in expected if not any(fields.items() <= record.items() for record in records)]
    assert not missing, f"not recorded: {missing}"


def stored(node: str, kind: str) -> str:
    try:
        return "".join(path.read_text() for path in demo.DIRECTORY.glob(f"{node}/data/audit/{kind}.*"))
    except FileNotFoundError:
        # The node has deleted a segment meanwhile.
        return stored(node, kind)


def records() -> None:
    admin = demo.operator()
    warnings: list[str | None] = []
    admin.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
    networks = ", ".join(f"10.20.{number}.0/24" for number in range(29))
    allow = f"ALTER SERVER demo SET allow = '{networks}, 0.0.0.0/0'"
    rows(admin, allow)
    is_copied = f'{allow}","outcome":"done"' in stored("n2", "change") + stored("n3", "change")
    assert is_copied or "audit record" in str(warnings), "the result came before the record's copy"
    rows(admin, f"ALTER SERVER demo RESET allow; CREATE OPERATOR audited ROLE operator PASSWORD '{PASSWORD}'")
    demo.update_maps()
    with demo.operator("audited", PASSWORD, "n3") as oncall:
        rows(oncall, "SHOW LOG OF demo.app; SHOW SESSIONS; SHOW SESSIONS; SHOW SESSIONS")
        refused(oncall, "SHOW AUDIT")
        refused(oncall, "DROP SERVER demo now")
    try:
        demo.operator("audited", "wrong", demo.LOGIN_NODE)
    except psycopg.OperationalError:
        pass
    assert demo.console_cookie("audited", PASSWORD)
    assert demo.api("audited:wrong", "SHOW NODES", source="127.0.0.77") == 401
    with demo.superuser(admin) as superuser, superuser.transaction():
        rows(superuser, "SELECT count(*) FROM pg_authid WHERE rolname = 'demo'")
        superuser.execute("SELECT %s::int", [1])
    [grant] = rows(admin, "GRANT LOGIN ON SERVER demo REASON 'an export'")
    with demo.connect(demo.tenant_url(grant["user"], grant["password"])) as granted:
        rows(granted, "CREATE ROLE audited")
        rows(granted, "ALTER ROLE audited RENAME TO audited2")
        rows(granted, "DROP ROLE audited2")
        refused(granted, "DROP DATABASE app")
    rows(admin, f"REVOKE LOGIN '{grant['user']}'; DROP OPERATOR audited")
    demo.until("the session's end", lambda: rows(admin, "SHOW AUDIT KIND superuser")[-1]["outcome"] == "ended")
    expect(
        dict(kind="change", operator="admin", client="127.0.0.1", statement=allow, outcome="started"),
        dict(kind="change", statement="GRANT LOGIN ON SERVER demo REASON 'an export'", outcome="done"),
        dict(kind="login", operator="audited", target="admin", node="n3"),
        dict(kind="login", operator="audited", target="http"),
        dict(kind="login", operator=f"uid {os.getuid()}", target="socket"),
        dict(kind="failed_login", operator="audited", target="admin", outcome="failed: 28P01"),
        dict(kind="failed_login", operator="audited", target="http", client="127.0.0.77"),
        dict(kind="read", operator="audited", statement="SHOW LOG OF demo.app"),
        dict(kind="refused", operator="audited", statement="SHOW AUDIT", outcome="denied"),
        dict(kind="refused", statement="DROP SERVER demo …", outcome="failed: 42601"),
        dict(kind="superuser", operator="admin", target="demo.app", outcome="started"),
        dict(kind="superuser", statement="BEGIN"),
        dict(kind="superuser", statement="SELECT count(*) FROM pg_authid WHERE rolname = '…'"),
        dict(kind="superuser", statement="SELECT $1::int", outcome="prepared"),
        dict(kind="granted_login", operator="admin", target="demo.app", role="demo", outcome="started"),
        dict(kind="granted_login", granted_login=grant["user"]),
        dict(kind="tenant_role", statement='CREATE ROLE "audited"'),
        dict(kind="tenant_role", statement='ALTER ROLE "audited" RENAME TO "audited2"'),
        dict(kind="tenant_role", statement='DROP ROLE "audited2"'),
        dict(kind="tenant_database", role="demo", statement='DROP DATABASE "app"', outcome="failed: 55006"),
    )
    assert sum(record["count"] for record in trail("--operator", "audited", "--kind", "read")) == 4
    assert trail("--until", "2001-01-01") == []


def databases() -> None:
    with demo.connect(demo.tenant_url()) as tenant:
        for statement in ['CREATE DATABASE "made"', 'DROP DATABASE "made"']:
            rows(tenant, statement)
            expect(dict(kind="tenant_database", target="demo.made", statement=statement, outcome="done"))


def pages() -> None:
    """The command prints more records than fit into one page, in order and each once."""
    sent = [f"SELECT {number} AS paged" for number in range(5_100)]
    with demo.superuser(demo.operator()) as superuser:
        for statement in sent:
            rows(superuser, statement)
    assert [record["statement"] for record in trail() if "paged" in str(record["statement"])] == sent


def failing_disk() -> None:
    """Statements go on with a warning, and their records are written later."""
    admin = demo.operator()
    warnings: list[str | None] = []
    admin.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
    directory = demo.DIRECTORY / "n1/data/audit"
    rows(admin, "CREATE TIER before_the_fault")
    aside = directory.rename(directory.with_name("aside"))
    directory.touch()
    rows(admin, "CREATE TIER during_the_fault")
    assert "audit record" in str(warnings), warnings
    assert "audit failing" in str(rows(admin, "SHOW STATUS"))
    link = directory.with_name("link")
    link.symlink_to(aside)
    link.replace(directory)
    demo.until("the trail works again", lambda: "audit failing" not in str(rows(admin, "SHOW STATUS")))
    expect(dict(statement="CREATE TIER during_the_fault", outcome="done"))


def flood() -> None:
    admin = demo.operator()
    rows(admin, "ALTER CLUSTER SET audit_size = '1MB'")
    changes = trail("--kind", "change")
    for number in range(400):
        source = f"127.0.{1 + number // 200}.{1 + number % 200}"
        assert demo.api(f"stranger{number}:wrong", "SHOW NODES", source=source) == 401
        if number % 50 == 0:
            # A search ends the period in which a node would only count further failures.
            rows(admin, "SHOW AUDIT LIMIT 1")
    demo.until("the oldest failures are gone", lambda: not trail("--operator", "stranger0"))
    assert trail("--operator", "stranger399")
    assert trail("--kind", "change") == changes
    demo.until("the share is kept", lambda: all(len(stored(node, "failed_login")) <= 2**20 / 20 for node in demo.NODES))


def retention() -> None:
    admin = demo.operator()
    assert "audit_size" in stored("n2", "change")
    rows(admin, "ALTER CLUSTER SET audit_keep = '1 s'")
    demo.until("old records are not listed", lambda: not trail("--kind", "change"))
    demo.until("their files are gone", lambda: trail() is not None and not stored("*", "change"))


for step in sys.argv[3:]:
    globals()[step]()
