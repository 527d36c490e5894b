//! The admin statements that the operator does not draw. A test of the admin port fails for one that is in neither list.

/// Each reason, with the first keywords of the statements that it covers.
pub const EXEMPTIONS: &[(&str, &[&str])] = &[
    ("changes nothing", &["SHOW", "EXPLAIN", "WAIT", "SELECT", "CAN STOP NODE", "CHECK CLUSTER"]),
    (
        "concerns only its own session",
        &["SET", "RESET", "DISCARD", "DEALLOCATE", "BEGIN", "START", "COMMIT", "END", "ROLLBACK", "ABORT"],
    ),
    ("concerns only open sessions", &["KILL", "RECONNECT DATABASE"]),
    (
        "changes replicas or nodes, which the model checker and the simulator cover",
        &[
            "SWITCHOVER DATABASE",
            "MOVE REPLICA",
            "REBUILD REPLICA",
            "DROP REPLICA",
            "FORCE RECOVER",
            "REBALANCE",
            "CANCEL REBALANCE",
            "DRAIN NODE",
            "UNDRAIN NODE",
            "REMOVE NODE",
            "CANCEL REMOVAL",
            "SUSPECT NODE",
            "RECOVER CLUSTER",
            "UPGRADE",
            "FINISH UPGRADE",
            "FAILPOINT",
        ],
    ),
    (
        "changes the credentials of operators or nodes, and no tenant's",
        &[
            "CREATE OPERATOR",
            "ALTER OPERATOR",
            "DROP OPERATOR",
            "CREATE API TOKEN",
            "DROP API TOKEN",
            "CREATE TOKEN",
            "DROP TOKEN",
            "GRANT",
            "REVOKE",
            "ROTATE",
        ],
    ),
    (
        "needs PostgreSQL or a store",
        &[
            "BACKUP DATABASE",
            "VERIFY BACKUP",
            "CREATE RESTORE POINT",
            "CHECK DATABASE",
            "DROP SLOT",
            "RESTORE SERVER",
            "RESTORE CLUSTER",
            "ADOPT",
        ],
    ),
    ("is part of the fixed setup", &["ALTER CLUSTER", "CREATE REGION", "DROP REGION"]),
    ("is SWITCHOVER SERVER for each server", &["SWITCHOVER REGION"]),
    (
        "finds nothing to cancel, because each operation ends before the next step",
        &["CANCEL OPERATION", "CANCEL CUTOVER"],
    ),
];
