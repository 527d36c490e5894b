//! Every problem: its fields, code, severity and state, what is wrong, and the next step.
//!
//! [`ProblemSpec`] explains the placeholders. A code never changes its meaning; the sentences may change.

use super::cause::ProblemCauses;
use super::spec::{ProblemSeverity, ProblemSpec};

macro_rules! problems {
    ($(
        $variant:ident $({ $($field:ident: $type:ty),* })? = $code:literal, $severity:ident, $state:literal,
        $message:literal, $next_step:literal;
    )*) => {
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum ProblemKind {
            $($variant $({ $($field: $type),* })?,)*
        }

        /// Numbers the rows of the table.
        enum Row {
            $($variant,)*
        }

        pub const PROBLEMS: &[ProblemSpec] = &[$(ProblemSpec {
            code: $code,
            severity: ProblemSeverity::$severity,
            state: $state,
            fields: &[$($(stringify!($field)),*)?],
            message: $message,
            next_step: $next_step,
        },)*];

        impl ProblemKind {
            pub fn spec(&self) -> &'static ProblemSpec {
                match self {
                    $(ProblemKind::$variant { .. } => &PROBLEMS[Row::$variant as usize],)*
                }
            }

            pub(super) fn values(&self) -> Vec<(&'static str, String)> {
                match self {
                    $(ProblemKind::$variant $({ $($field),* })? => {
                        vec![$($((stringify!($field), $field.to_string())),*)?]
                    })*
                }
            }
        }
    };
}

problems! {
    // The cluster.
    NoMajority { causes: ProblemCauses, survivor: String } = "no_majority", Critical, "no majority",
        "Without a majority of nodes, nothing can fail over or be changed. {causes}.",
        "Start the missing nodes. Only if they are lost for good, run `quorate recover-cluster` on {survivor}.";
    MapLost { nodes: String, survivor: String } = "map_lost", Critical, "no majority",
        "No majority can form again, because the cluster map is lost on {nodes}.",
        "Run `quorate recover-cluster` on {survivor}.";
    NeverJoined { causes: ProblemCauses } = "never_joined", Critical, "no majority",
        "No node that answers has read the cluster map yet. {causes}.",
        "Start the other nodes, and open the peer port between them.";
    NoLeader = "no_leader", Critical, "no majority",
        "Enough nodes answer, but they are still waiting for a leader.",
        "An election takes a few seconds. If this lasts, run `quorate doctor`.";
    AskedNodeFaulty { node: String } = "asked_node_faulty", Degraded, "degraded",
        "This is the view from {node}, which has a fault and may not see the whole cluster.",
        "Run `quorate status` on another node.";
    ClusterOverloaded = "cluster_overloaded", Note, "healthy",
        "Most nodes are slow, so moving a slow primary would not help, and none is moved.",
        "Find the load with `quorate top`. Lower it, or add nodes.";
    ClusterFailoverSuspended = "cluster_failover_suspended", Note, "healthy",
        "Automatic failover is suspended for the cluster.",
        "When the maintenance is over, run `ALTER CLUSTER RESET failover`.";
    NoBackups { databases: String } = "no_backups", Note, "healthy",
        "There are no backups of {databases}.",
        "Set them up with `ALTER CLUSTER SET archive = 's3://bucket/prefix'`.";

    // Nodes.
    NodeDown { time: String } = "node_down", Degraded, "down",
        "The node has been silent for {time}.",
        "Start its daemon, or check its network with `quorate doctor`. If the machine is lost for good, run `quorate remove {name}`.";
    NodeSuspect { time: String } = "node_suspect", Degraded, "suspect",
        "The node has been silent for {time}, and may be down.",
        "Start its daemon, or check its network with `quorate doctor`.";
    NodeUnreachable = "node_unreachable", Degraded, "unreachable",
        "The node does not answer calls from the node that was asked.",
        "Check its load, and its network with `quorate doctor`.";
    HeartbeatsLost = "heartbeats_lost", Degraded, "suspect",
        "The node answers calls, but its heartbeats do not arrive.",
        "Open the peer port for UDP, and check it with `quorate doctor`.";
    NodeLinkFaulty { symptom: String, suspects: &'static str } = "node_link_faulty", Degraded, "faulty",
        "The node's network is faulty: {symptom}.",
        "Check its {suspects}. Then run `quorate doctor`.";
    LinkSuspect { peer: String } = "link_suspect", Degraded, "link suspect",
        "The heartbeats or answers of {peer} reach another node, but not {name}.",
        "Check the path between the two with `quorate doctor`.";
    LinkBroken { peer: String } = "link_broken", Degraded, "standing back",
        "The link between {name} and {peer} is broken. Both machines work, and {name} gives up its primaries and its vote on the cluster map.",
        "Check the routes, firewalls and MTU between the two. `SHOW NODES` tells which direction fails.";
    NodeMapStale = "node_map_stale", Degraded, "faulty",
        "The node no longer receives or stores changes of the cluster map.",
        "Check its disk and its network with `quorate doctor`. If both work, restart its daemon.";
    NodeFlapping = "node_flapping", Degraded, "flapping",
        "The node works now, but gets no primaries for a while, because it has failed repeatedly.",
        "Look for the cause in its journal. It returns by itself.";
    DiskSlow = "disk_slow", Degraded, "faulty",
        "The node's disk hangs, or flushes far more slowly than those of the other nodes.",
        "Look at the machine's kernel log and at who else uses the disk. Replace it if it is broken.";
    DiskNearlyFull { directory: String, free: String, total: String } = "disk_nearly_full", Degraded, "short of disk",
        "The disk of {directory} is nearly full: {free} of {total} are free.",
        "Make room there, or give the node a larger disk.";
    DiskFull { directory: String, free: String, total: String } = "disk_full", Degraded, "short of disk",
        "The disk of {directory} is full: {free} of {total} are free.",
        "Make room there. Replicas that wait for space then go on by themselves.";
    DiskFailing { directory: String, error: String } = "disk_failing", Degraded, "faulty",
        "The disk of {directory} fails: {error}.",
        "Look at the machine's kernel log, and replace the disk if it is broken.";
    DescriptorsExhausted = "descriptors_exhausted", Degraded, "out of descriptors",
        "The node's daemon has too many open files, so it cannot open files or connections.",
        "Raise its limit of open files (LimitNOFILE in systemd), and restart it.";
    NodeBusy { reason: String } = "node_busy", Degraded, "busy",
        "The node is overloaded: {reason}.",
        "See who is throttled with `SHOW THROTTLE`. Then run `quorate rebalance`, or add a node.";
    NodePaused { databases: String } = "node_paused", Degraded, "paused",
        "The node's clients of {databases} wait because of a pause.",
        "Connect to the database pgbouncer on that node's admin port, and run `RESUME`.";
    AuditFailing { error: String } = "audit_failing", Degraded, "audit failing",
        "The node's audit trail is failing: {error}.",
        "Check the node's data disk, and its network with `quorate doctor`.";
    NodeShutOut = "node_shut_out", Note, "shut out",
        "The node was removed, and is forgotten when its replicas are replaced or dropped.",
        "If this lasts, find its replicas with `SHOW REPLICAS`, and add a node for them.";
    NodeLeaving { causes: ProblemCauses } = "node_leaving", Note, "leaving",
        "The node is being removed. {causes}.",
        "Wait for the removal, or stop it with `CANCEL REMOVAL {target}`.";
    NodeDraining { causes: ProblemCauses } = "node_draining", Note, "draining",
        "A drain of the node is under way. {causes}.",
        "Wait for the drain, or stop it with `quorate undrain {name}`.";
    NodeDrained { causes: ProblemCauses } = "node_drained", Note, "drained",
        "The drain of the node is complete. {causes}.",
        "When the maintenance is over, run `quorate undrain {name}`.";

    // Machines. Only `CHECK CLUSTER` finds these, and it shows no state.
    NodeNotExamined = "node_not_examined", Degraded, "",
        "The node was not examined, because it does not answer.",
        "Start its daemon. If that already runs, check the node's network. The other checks leave this node out.";
    NodeOutOfReach = "node_out_of_reach", Degraded, "",
        "The node was not examined. It runs, but does not answer the node that was asked.",
        "Check its load and the network between the two, and run `quorate doctor` on another node.";
    LinksUnchecked = "links_unchecked", Note, "",
        "Not all links of {name} could be checked.",
        "Repair what the other checks report, and run `quorate doctor` again.";
    TcpBlocked { from: String, to: String } = "tcp_blocked", Degraded, "",
        "The peer port of {to} cannot be reached from {from} over TCP.",
        "Open the peer port between all nodes, in both directions, for TCP and for UDP. If it is open, check the link's bandwidth and packet loss.";
    UdpBlocked { from: String, to: String } = "udp_blocked", Degraded, "",
        "The peer port of {to} cannot be reached from {from} over UDP.",
        "Open the peer port between all nodes, in both directions, for TCP and for UDP.";
    LargePacketsLost { from: String, to: String } = "large_packets_lost", Degraded, "",
        "Full-sized packets from {from} to {to} are lost, and only small ones arrive.",
        "Give the nodes an MTU that every switch and router between them carries.";
    LinkSlow { from: String, to: String } = "link_slow", Note, "",
        "The link from {from} to {to} is slow.",
        "Check its bandwidth and packet loss, and the load of both nodes.";
    ClockOffset { seconds: u64, direction: &'static str } = "clock_offset", Note, "",
        "The clock of {name} is {seconds} s {direction} that of the node that was asked.",
        "Run NTP on all nodes.";
    FlushSlow { causes: ProblemCauses } = "flush_slow", Note, "",
        "The disk of {name} is slow. {causes}.",
        "Every commit waits for two flushes. Look at that disk and at who else uses it.";
    SharedMemoryLow { free: String } = "shared_memory_low", Note, "",
        "Only {free} are free in /dev/shm on {name}.",
        "Enlarge it, because parallel queries need it. In Docker Compose, set shm_size.";
    CgroupsMissing { reason: String } = "cgroups_missing", Note, "",
        "The CPUs of {name} cannot be divided among its databases: {reason}.",
        "Start the daemon with the package's systemd unit, which delegates cgroups. Until then, the settings cpu and cpu_max have no effect there.";
    AccessUnsafe { reason: String } = "access_unsafe", Note, "",
        "A protection is missing on {name}: {reason}.",
        "If PostgreSQL has the fault, install the release that is named. To require TLS, run `ALTER CLUSTER SET tls = 'remote'`.";
    ReleasesDiffer { value: String, nodes: String } = "releases_differ", Note, "",
        "The nodes run different versions of Quorate. Version {value} runs on {nodes}.",
        "Finish the upgrade. `SHOW UPGRADE` lists the version of each node.";
    PostgresDiffers { value: String, nodes: String } = "postgres_differs", Note, "",
        "The nodes have different versions of PostgreSQL. PostgreSQL {value} is installed on {nodes}.",
        "Install the same versions on every node. Then restart the nodes with `quorate upgrade --postgres`.";
    PostgresFaulty { version: String, nodes: String, fault: String } = "postgres_faulty", Note, "",
        "PostgreSQL {version} on {nodes} has a known fault: {fault}.",
        "Install the latest minor release on every node. Then restart the nodes with `quorate upgrade --postgres`.";
    CollationsDiffer { value: String, nodes: String } = "collations_differ", Note, "",
        "The nodes have different collation libraries, so indexes of text may be wrong after a failover. The libraries on {nodes} are {value}.",
        "Install the same libraries on every node. `SHOW DATABASES` warns of each database that is affected.";
    ClusterKeysDiffer { value: String, nodes: String } = "cluster_keys_differ", Degraded, "",
        "The nodes have different keys. The {value} is on {nodes}.",
        "Give all nodes the same key with `ROTATE CLUSTER KEY`.";
    AdminPasswordsDiffer { value: String, nodes: String } = "admin_passwords_differ", Note, "",
        "The nodes have different passwords. The {value} is on {nodes}.",
        "Give all nodes the same password with `ALTER OPERATOR admin PASSWORD '…'`.";
    RotationBegun { statement: String } = "rotation_begun", Note, "",
        "The rotation by {statement} has begun, and has not ended.",
        "If it has stopped, run the statement again. Until it ends, the former secret is still accepted.";

    // Background tasks.
    TaskFailing { task: String, error: String } = "task_failing", Degraded, "impaired",
        "The task {task} keeps failing: {error}.",
        "Remove the cause. The task retries by itself, and `SHOW TASKS` has its last result.";
    TaskStuck { task: String, seconds: u64 } = "task_stuck", Degraded, "impaired",
        "The task {task} has made no progress for {seconds} s.",
        "Check the node's disks. If they work, run `quorate report` for a bug report, and restart the daemon.";
    CriticalTaskStuck { task: String, seconds: u64 } = "critical_task_stuck", Critical, "stuck",
        "The critical task {task} has made no progress for {seconds} s, so the node fails its health check.",
        "Check the node's disks. If they work, run `quorate report` for a bug report, and restart the daemon.";
    TaskPanicked { task: String, error: String } = "task_panicked", Degraded, "impaired",
        "The task {task} has panicked: {error}.",
        "Run `quorate report` for a bug report. The daemon goes on, and this problem clears after 15 minutes.";
    TasksUnknown = "tasks_unknown", Degraded, "impaired",
        "The node answers other calls, but does not report its tasks.",
        "Run `SHOW TASKS`, which waits longer. If the node has no answer there either, restart its daemon.";
    DaemonRestarted { seconds: u64, reason: String } = "daemon_restarted", Degraded, "restarted",
        "The daemon ended itself {seconds} s ago, because {reason}.",
        "Keep the node's journal for a bug report. This problem clears after 15 minutes.";

    // Databases that cannot commit.
    FailingOver = "failing_over", Critical, "closed",
        "No primary takes clients until the failover has ended.",
        "A failover takes a few seconds. If this lasts, run `EXPLAIN FAILOVER {target}`.";
    FailoverNeedsMajority = "failover_needs_majority", Critical, "closed",
        "No primary takes clients, and a failover needs a majority of nodes.",
        "Start the missing nodes.";
    FailoverHeld = "failover_held", Critical, "closed",
        "No primary takes clients, and failover is suspended.",
        "Bring the primary back, or let a secondary take over with `ALTER DATABASE {target} SET failover = automatic`.";
    QuorumLost { nodes: String } = "quorum_lost", Critical, "closed",
        "Too few replicas answer for a safe failover. The database waits for its replica on {nodes}.",
        "Bring one of those nodes back. If they run, or are lost for good, see `EXPLAIN FAILOVER {target}`.";
    NeedsForcedRecovery = "needs_forced_recovery", Critical, "closed",
        "No replica is known to have every commit, so only a forced recovery can open the database.",
        "See what that would lose with `EXPLAIN FAILOVER {target}`.";
    AwaitsRegion { region: String } = "awaits_region", Critical, "closed",
        "The database stays closed until region {region} answers.",
        "Check the link and the other region with `SHOW GEO`.";
    CommitsStalled { causes: ProblemCauses } = "commits_stalled", Critical, "stalled",
        "Nothing commits, because too few secondaries follow the primary. {causes}.",
        "Bring one of its nodes back, or add a node.";
    CommitsWaiting { seconds: u64, node: String } = "commits_waiting", Critical, "stalled",
        "Commits have waited for {seconds} s, because no secondary has confirmed the WAL of the primary on {node}.",
        "The primary reconnects, and then a secondary takes over if that can help. If this lasts, run `quorate doctor` and `EXPLAIN FAILOVER {target}`.";
    CommitsSlow { node: String } = "commits_slow", Degraded, "slow",
        "Commits at the primary on {node} keep waiting for a disk or the network.",
        "If this lasts, check the disks and links with `quorate doctor`.";
    LoginsRefused { node: String, reason: String } = "logins_refused", Critical, "stalled",
        "PostgreSQL runs as the primary on {node}, but {reason}.",
        "A secondary takes over if that can help. If this lasts, read `SHOW LOG OF {target}`.";
    LoginsWaiting { seconds: u64, node: String } = "logins_waiting", Critical, "stalled",
        "New sessions have waited or failed for {seconds} s, because PostgreSQL on {node} starts no backend.",
        "A secondary takes over if that can help. If this lasts, read `SHOW LOG OF {target}`.";
    LockTableFull = "lock_table_full", Critical, "stalled",
        "New sessions are refused, because the open ones have filled the lock table.",
        "Let the sessions release their locks. `SHOW SESSIONS OF {target}` lists them, and `KILL SESSIONS OF {target}` ends them all. If the application needs them, raise max_locks_per_transaction.";
    CatalogLocked { seconds: u64 } = "catalog_locked", Critical, "stalled",
        "New sessions have waited for {seconds} s, because a transaction has locked a system catalog.",
        "Wait for that transaction, or end it. `SHOW SESSIONS OF {target}` lists the sessions, and `KILL SESSIONS OF {target}` ends them all.";
    ReadOnly { causes: ProblemCauses } = "read_only", Critical, "read-only",
        "The database is read-only until it has a secondary. {causes}.",
        "Bring one of its nodes back, or add a node.";

    // Replicas.
    PrimaryUnseen { node: String } = "primary_unseen", Degraded, "unknown",
        "The node that was asked has no report from the primary on {node}, and cannot tell whether it commits.",
        "Run `quorate status` on another node.";
    CopiesMissing { working: usize, wanted: usize, causes: ProblemCauses } = "copies_missing", Degraded, "open",
        "The database has {working} of its {wanted} replicas. {causes}.",
        "If a node is down or faulty, repair it. Otherwise the replica restarts by itself, or is rebuilt if a node has room.";
    FollowerCopiesMissing { causes: ProblemCauses } = "follower_copies_missing", Degraded, "following",
        "The database follows another region with too few replicas. {causes}.",
        "Bring its nodes back, because a failover to this region needs their replicas.";
    ReplayLagging { node: String, backlog: String } = "replay_lagging", Degraded, "lagging",
        "The replica on {node} is behind ({backlog}), and that time is above recovery_time.",
        "Check that node's disk, or lower the database's log_rate.";
    SingleCopy = "single_copy", Note, "open",
        "The database has one replica, for development only, so it has no failover and no backups.",
        "Keep data that matters in a cluster of three or more nodes.";
    FailoverSuspended = "failover_suspended", Note, "open",
        "Automatic failover is suspended for this database.",
        "When the maintenance is over, reset the setting failover. To see where it is set, run `SHOW SETTINGS OF {target}`.";

    // Damage.
    RowsLost { file: String, time: String } = "rows_lost", Critical, "damaged",
        "Some rows may be lost on all replicas, because the primary wrote to {file} after it was cut short.",
        "Compare its table with a restore from before {time}. Then run VACUUM FULL on the table, and `CHECK DATABASE {target}`.";
    AllReplicasDamaged { node: String, reason: String } = "all_replicas_damaged", Critical, "damaged",
        "The damage cannot be repaired, because every replica is damaged. On {node}, {reason}.",
        "Restore a backup, or drop what is damaged and run `CHECK DATABASE {target}`.";
    ReplicaRebuilding { node: String, reason: String, progress: String } = "replica_rebuilding", Degraded, "damaged",
        "The replica on {node} is being rebuilt ({progress}). The reason is: {reason}.",
        "Wait for the rebuild. If the replica was damaged, check that node's disk.";
    RebuildAwaitsScrub { node: String, reason: String, progress: String } = "rebuild_awaits_scrub", Degraded, "damaged",
        "The replica on {node} will be rebuilt after a check of the primary ({progress}). The reason is: {reason}.",
        "Wait for the rebuild. If the replica was damaged, check that node's disk.";
    RebuildNeedsReplicas { node: String, reason: String } = "rebuild_needs_replicas", Degraded, "damaged",
        "The replica on {node} must be rebuilt, which needs two other replicas that run. The reason is: {reason}.",
        "Bring the database's other nodes back.";
    RebuildHeld { node: String, reason: String } = "rebuild_held", Degraded, "damaged",
        "The replica on {node} must be rebuilt, but it stays the primary while failover is suspended. The reason is: {reason}.",
        "Let a secondary take over with `ALTER DATABASE {target} SET failover = automatic`.";
    WraparoundNear { millions: u64, blocker: String } = "wraparound_near", Degraded, "wraparound",
        "Only {millions} million transaction ids are left, and writes stop when they run out.",
        "End {blocker}. Then run VACUUM, with the login from `GRANT SUPERUSER ON {target} REASON 'wraparound'`.";
    WraparoundReached { millions: u64, blocker: String } = "wraparound_reached", Critical, "wraparound",
        "Writes are refused, because only {millions} million transaction ids are left.",
        "End {blocker}. Then run VACUUM, with the login from `GRANT SUPERUSER ON {target} REASON 'wraparound'`.";

    // Limits.
    Throttled { reason: String } = "throttled", Degraded, "throttled",
        "Some writes are refused, because {reason}.",
        "Find the limit with `SHOW THROTTLE`. Raise it, or lower the usage.";
    WritesRefused { reason: String } = "writes_refused", Critical, "throttled",
        "All writes are refused, because {reason}.",
        "Find the limit with `SHOW THROTTLE`. Raise it, or relieve the node.";
    WritersSlowed { reason: String } = "writers_slowed", Note, "slowed",
        "Writers wait for a replica: {reason}.",
        "If this lasts, check the secondaries' disks, or raise recovery_time.";

    // Sleep.
    WakeNeedsMajority = "wake_needs_majority", Critical, "asleep",
        "The database cannot wake without a majority of nodes.",
        "Start the missing nodes.";
    WakeNeedsMemory = "wake_needs_memory", Critical, "asleep",
        "Clients wait, because the nodes have too little memory to wake the database.",
        "Add nodes, or raise awake_memory.";
    WakeQueued = "wake_queued", Critical, "asleep",
        "Clients wait, because too many databases are waking.",
        "Add nodes, or raise sleep_after.";
    WakeNeedsCopies { causes: ProblemCauses } = "wake_needs_copies", Critical, "asleep",
        "The database has too few replicas to wake. {causes}.",
        "Bring one of its nodes back.";

    // Backups.
    ArchiveFailing = "archive_failing", Degraded, "open",
        "The database's WAL does not reach its archive, so a restore would lack commits.",
        "Find the cause with `SHOW BACKUPS {target}`, and repair the archive.";
    ArchiveGap { from: String, to: String } = "archive_gap", Degraded, "open",
        "The archive lacks the WAL from {from} to {to}, and a base backup is due.",
        "Follow the base backup with `SHOW BACKUPS {target}`.";
    ArchiveGapStays { from: String, to: String, error: String } = "archive_gap_stays", Degraded, "open",
        "The archive lacks the WAL from {from} to {to}, and the last base backup failed {error}.",
        "Remove the cause, and run `BACKUP DATABASE {target}`.";
    BaseBackupFailed { error: String } = "base_backup_failed", Degraded, "open",
        "The last base backup failed {error}.",
        "Remove the cause, and run `BACKUP DATABASE {target}`.";
    BackupDamaged { error: String } = "backup_damaged", Degraded, "open",
        "The backup failed its last restore test: {error}.",
        "Run `BACKUP DATABASE {target}`, and then `VERIFY BACKUP {target}`.";
    DroppedUnarchived { id: String } = "dropped_unarchived", Note, "dropped",
        "The backups of the dropped database {id} may lack its last commits, so its data is kept beyond keep_dropped_s.",
        "To archive them, run `UNDROP DATABASE {target} ID {id}`, and drop it again once its backups are ok. To give them up, run `PURGE DATABASE {target} ID {id} KEEP BACKUPS`.";

    // Roles, slots, imports and parameters.
    RolesStuck { error: String } = "roles_stuck", Degraded, "roles",
        "The latest changes of its server's roles have not reached the database: {error}.",
        "End the transaction that holds a role. Look for it in pg_prepared_xacts and pg_stat_activity.";
    SlotLost { slot: String } = "slot_lost", Degraded, "slots",
        "The slot {slot} is lost, so its consumer has missed changes.",
        "Run `DROP SLOT {slot} OF {target}`, and let the consumer start over.";
    SlotBehind { slot: String } = "slot_behind", Degraded, "slots",
        "The slot {slot} retains more than half of the WAL that its limit allows.",
        "Start its consumer. If the slot is unused, run `DROP SLOT {slot} OF {target}`.";
    SlotUnprotected { slot: String } = "slot_unprotected", Degraded, "slots",
        "The slot {slot} is not on any secondary yet, so a failover would lose it.",
        "If this lasts, look at `SHOW SLOTS` and `SHOW REPLICAS`.";
    ImportStalled = "import_stalled", Degraded, "import",
        "The import does not follow its source, which keeps WAL for it.",
        "Find the cause with `SHOW LOG OF {target}`. Repair it, or repeat the import's command with --abort. If its source was dropped, run `DROP DATABASE {target} PURGE`.";
    ImportAbandoned { kept: String } = "import_abandoned", Degraded, "import",
        "No command works on the unfinished import, and its source keeps {kept} of WAL for it.",
        "Repeat the import's command to continue it, or add --abort to give it up.";
    ImportUnwatched { reason: String } = "import_unwatched", Degraded, "import",
        "The nodes cannot watch the import's source, so kept WAL, changed definitions and an interrupted cutover go unnoticed: {reason}.",
        "Let all nodes log in to the source, and repeat the import's command.";
    ImportSourceChanged { changes: String } = "import_source_changed", Degraded, "import",
        "Definitions have changed at the import's source: {changes}.",
        "Repeat the import's command.";
    ImportKeepsWal { kept: String } = "import_keeps_wal", Note, "import",
        "The import's source keeps {kept} of WAL for it.",
        "Watch the source's disk, and follow the import with `SHOW IMPORTS`. To free the WAL, repeat the import's command with --abort.";
    Importing = "importing", Note, "open",
        "The database is being imported.",
        "Follow the import with `SHOW IMPORTS`.";
    ParameterRolledBack { parameters: String } = "parameter_rolled_back", Note, "open",
        "A change of {parameters} was rolled back.",
        "Find the reason with `SHOW PARAMETERS`, and set another value.";

    // Operations and jobs.
    OperationRunning { id: String, kind: String, step: String } = "operation_running", Note, "open",
        "Operation {id} ({kind}) is at this step: {step}.",
        "Follow it with `quorate wait {id}`.";
    JobRunning { id: String, kind: String, step: String } = "job_running", Note, "running",
        "Operation {id} ({kind}) is at this step: {step}.",
        "Follow it with `quorate wait {id}`.";
    JobRetrying { id: String, kind: String, error: String } = "job_retrying", Degraded, "retrying",
        "Operation {id} ({kind}) tries again after this error: {error}.",
        "Resolve the cause, or stop the operation with `quorate cancel {id}`.";
    RotationUnfinished { secret: String, statement: String } = "rotation_unfinished", Degraded, "unfinished",
        "The rotation of the {secret} has stopped halfway, so the former one may still be accepted.",
        "Remove any cause that `SHOW OPERATIONS` names, and run {statement} again.";
    RestoreUnfinished { kind: String, databases: String } = "restore_unfinished", Degraded, "failed",
        "Operation {name} ({kind}) has failed, and has not restored {databases}.",
        "Find the cause with `quorate wait {name}`, and repeat the restore. To do without that data, run `CANCEL OPERATION {name}`.";
    InTransition { phase: String } = "in_transition", Note, "switching",
        "The database is in the phase {phase}.",
        "If this lasts, look at `SHOW EVENTS`.";

    // Copies in another region.
    GeoFailing { loss: String, error: String } = "geo_failing", Degraded, "failing",
        "Replication between the regions is failing: {error}. A failover would lose {loss}.",
        "Check the link and the other region with `SHOW GEO`.";
    GeoUnknown { reason: String } = "geo_unknown", Degraded, "unknown",
        "The state of the copies between the regions is unknown, because {reason}.",
        "Try again, or ask another node.";
    GeoLagging { loss: String, progress: String } = "geo_lagging", Degraded, "lagging",
        "The following region is behind: {progress}. A failover would lose {loss}.",
        "Check the link's bandwidth, or lower the database's log_rate. Follow the lag with `SHOW GEO`.";
    GeoCopyMissing { progress: String } = "geo_copy_missing", Note, "streaming",
        "The following region has fewer than three copies: {progress}.",
        "If this lasts, run `quorate status` in that region.";
    GeoSeeding { progress: String } = "geo_seeding", Note, "seeding",
        "The following region is getting its first copies: {progress}.",
        "Watch the progress with `SHOW GEO`.";
    GeoEnding { region: String } = "geo_ending", Note, "ending",
        "Replication ends when region {region} has deleted its copies.",
        "If that region is gone for good, run `DROP REGION {region}`.";
    TierMissing { tier: String } = "tier_missing", Degraded, "inconsistent",
        "The tier {tier} does not exist in this region, so its limits do not apply here.",
        "Create it as in the other region, with `CREATE TIER {tier}` and its values.";
    LimitsContradict { reason: String } = "limits_contradict", Degraded, "inconsistent",
        "The limits contradict each other in this region: {reason}.",
        "Give the tier the same values in both regions, or raise cpu_max at the owner.";
    NameInBothRegions { region: String } = "name_in_both_regions", Degraded, "inconsistent",
        "Region {region} has a different database of this name, so clients reach one or the other.",
        "Rename or drop one of them. Rename it as the tenant, or with `DROP DATABASE {target}` and `UNDROP DATABASE {target} AS other`.";
    InterimName = "interim_name", Degraded, "inconsistent",
        "The database came from the other region while its name was taken here, so it has a temporary name.",
        "As the tenant, rename the database that has its name, and then this one.";
    OtherRegionInconsistent { region: String, text: String } = "other_region_inconsistent", Degraded, "inconsistent",
        "In region {region}, {text}.",
        "Run `quorate status` there, which has the next step.";
    GeoCopyShort { region: String, databases: String } = "geo_copy_short", Note, "behind",
        "Region {region} has not confirmed the last commits of {databases}.",
        "Check the link with `SHOW GEO`: a sleeping database's copies in that region catch up when it works. Undrop a dropped database only in this region.";
    GeoKept { reason: String } = "geo_kept", Note, "kept",
        "This region keeps an earlier copy of the database, because {reason}.",
        "Save what you need from it, and then purge it.";
}
