//! Every setting. A row's comment is its help, in `SHOW SETTINGS` and in the reference.

use super::Setting;
use super::SettingGroup::*;
use super::SettingKind::*;
use super::SettingScope::{self, *};
use super::Unit::{Bytes, BytesPerSecond, Cores, Count, Milliseconds};
use crate::facts::travel::with_server_rule;
use crate::{Feature, OperatorRole};

const MB: u64 = 1 << 20;
const CENTURY_S: u64 = 100 * 366 * 86_400;
/// PostgreSQL's `MAX_BACKENDS`.
const BACKENDS: u32 = 262_143;

const CLUSTER: &[SettingScope] = &[Cluster];
const SERVER: &[SettingScope] = &[Server];
const DATABASE: &[SettingScope] = &[Database];
const INHERITED: &[SettingScope] = &[Cluster, Server, Database];
const EVERYWHERE: &[SettingScope] = &[Cluster, Tier, Server, Database];
const LIMIT: &[SettingScope] = &[Tier, Server, Database];

/// A row is `CONSTANT "name": kind = "default", scopes, group;`. It takes an admin, unless `by Operator` follows the
/// group. One that the previous release would ignore ends with `, needs Feature`.
macro_rules! settings {
    ($($(#[doc = $help:literal])+ $constant:ident $name:literal: $kind:ident $(($($of:expr),*))? = $default:literal,
        $scopes:expr, $group:ident $(by $role:ident)? $(, needs $feature:ident)?;)*) => {
        $($(#[doc = $help])+
        pub const $constant: Setting = Setting {
            name: $name,
            kind: $kind $(($($of),*))?,
            default: $default,
            scopes: $scopes,
            group: $group,
            help: concat!($($help),+).trim_ascii(),
            feature: [$(Some(Feature::$feature),)? None::<Feature>][0],
            role: [$(OperatorRole::$role,)? OperatorRole::Admin][0],
        };)*

        pub const ALL: &[Setting] = &[$($constant),*];

        $(const _: () = require_travel_rule($name, $scopes);)*
    };
}

const fn require_travel_rule(name: &'static str, mut scopes: &[SettingScope]) {
    while let [scope, rest @ ..] = scopes {
        if matches!(scope, Server) {
            with_server_rule(name);
        }
        scopes = rest;
    }
}

settings! {
    /// Whether new sessions have their own server connection, or share a pool on their node.
    POOL_MODE "pool_mode": Choice(&["session", "transaction"]) = "session", DATABASE, Sessions;
    /// The server connections of that pool, on each node.
    POOL_SIZE "pool_size": Integer(1, 65_535) = "20", DATABASE, Sessions;
    /// Whether the primary returns results while it holds a lease, or only after a secondary has confirmed its role.
    READS "reads": Choice(&["lease", "confirm"]) = "lease", DATABASE, Sessions;
    /// Whether to rely on PostgreSQL's synchronous commit, or also check the quorum's WAL positions.
    COMMITS "commits": Choice(&["guarded", "strict"]) = "guarded", DATABASE, Sessions;
    /// Whether the new primary is asked about a commit whose reply was lost.
    OUTCOMES "outcomes": Choice(&["tracked", "untracked"]) = "tracked", DATABASE, Sessions;

    /// Whether a session that may have missed a notification in a failover gets a warning, or is ended.
    MISSED_NOTIFICATIONS "missed_notifications": Choice(&["warn", "disconnect"]) = "warn", INHERITED, Sessions by Operator;
    /// Whether reading sessions run on secondaries. If not, the primary serves them read-only.
    SECONDARY_READS "secondary_reads": Choice(&["off", "on"]) = "off", INHERITED, Sessions by Operator, needs SecondaryReads;
    /// Whether active sessions are sampled each second. Turning it off keeps the history that exists.
    SESSION_HISTORY "session_history": Choice(&["on", "off"]) = "on", CLUSTER, Sessions, needs SessionHistory;
    /// The size of the history on each node. Beyond it, the databases with the most history lose their oldest hours.
    HISTORY_SIZE "history_size": Quantity(Bytes, 16 * MB, 1 << 40) = "1073741824", CLUSTER, Sessions, needs SessionHistory;

    /// Whether the server's logins are refused, and its sessions ended. Its data, backups and granted logins stay.
    SUSPENDED "suspended": Choice(&["off", "on"]) = "off", SERVER, Access, needs Customers;
    /// The addresses that clients may connect from.
    ALLOW "allow": Networks = "all", SERVER, Access;
    /// Whether clients need the role's password, or a certificate whose common name is the role.
    CLIENT_AUTH "client_auth": Choice(&["password", "certificate", "either", "both"]) = "password", SERVER, Access;
    /// The CAs of those certificates.
    CLIENT_CA "client_ca": Certificates = "", SERVER, Access;
    /// Who must use TLS: nobody, clients of other machines, everybody, or everybody with channel binding.
    TLS "tls": Choice(&["optional", "remote", "required", "bound"]) = "remote", &[Cluster, Server], Access;
    /// The addresses that may use the admin port, the console and the API. A node's socket always works.
    ADMIN_ALLOW "admin_allow": Networks = "all", CLUSTER, Access, needs AccessControl;
    /// The addresses that may use the HTTP port. Others get only the status codes of health checks.
    HTTP_ALLOW "http_allow": Networks = "all", CLUSTER, Access, needs AccessControl;
    /// Whether metrics need an API token, of any role.
    METRICS_AUTH "metrics_auth": Choice(&["none", "token"]) = "none", CLUSTER, Access, needs AccessControl;
    /// How long audit records are kept.
    AUDIT_KEEP "audit_keep": Seconds(1, CENTURY_S) = "7776000", CLUSTER, Access, needs AccessControl;
    /// The audit trail's size on a node. Each kind of record has a share, beyond which its oldest are deleted.
    AUDIT_SIZE "audit_size": Quantity(Bytes, MB, 1 << 36) = "1073741824", CLUSTER, Access, needs AccessControl;
    /// The server's admin login may create databases until it has this many.
    MAX_DATABASES "max_databases": Integer(0, u32::MAX) = "32", SERVER, Access;
    /// Further extensions that the tenant may create, of those that need a superuser.
    EXTENSIONS "extensions": Names = "", &[Server, Database], Access;

    // PostgreSQL's ranges, less the values that leave too little for the daemon's sessions, standbys and base backups.
    /// Connections of each instance, 12 of which are reserved for the daemon.
    MAX_CONNECTIONS "max_connections": Integer(20, BACKENDS) = "120", EVERYWHERE, Postgres by Operator;
    /// Prepared transactions of each instance.
    MAX_PREPARED_TRANSACTIONS "max_prepared_transactions": Integer(0, BACKENDS) = "32", EVERYWHERE, Postgres by Operator;
    /// WAL senders of each instance.
    MAX_WAL_SENDERS "max_wal_senders": Integer(10, BACKENDS) = "16", EVERYWHERE, Postgres by Operator;
    /// Background workers of each instance.
    MAX_WORKER_PROCESSES "max_worker_processes": Integer(0, BACKENDS) = "8", EVERYWHERE, Postgres by Operator;
    /// Sizes the lock table of each instance.
    MAX_LOCKS_PER_TRANSACTION "max_locks_per_transaction": Integer(10, i32::MAX as u32) = "64", EVERYWHERE, Postgres by Operator;

    // The lower limits leave enough for a session to log in and for an empty database to exist.
    /// A named set of the limits below. A database's own tier replaces the limits that it inherits.
    TIER "tier": TierName = "", &[Server, Database], Limits by Operator;
    /// CPUs that the database gets however busy the others are.
    CPU "cpu": Quantity(Cores, 10, 100_000) = "unlimited", LIMIT, Limits by Operator;
    /// CPUs that its sessions use at most.
    CPU_MAX "cpu_max": Quantity(Cores, 100, 1_000_000) = "unlimited", LIMIT, Limits by Operator;
    /// Memory for each replica. It sizes PostgreSQL's caches, and is reserved on the replica's node.
    MEMORY "memory": Quantity(Bytes, 64 * MB, 1 << 43) = "unlimited", LIMIT, Limits by Operator;
    /// Memory of one session, with its parallel queries.
    SESSION_MEMORY "session_memory": Quantity(Bytes, 16 * MB, 1 << 50) = "unlimited", LIMIT, Limits by Operator;
    // PostgreSQL counts them in a signed 32-bit number of kB.
    /// Temporary files of one session, with its parallel workers.
    TEMP_FILES "temp_files": Quantity(Bytes, MB, (1 << 41) - MB) = "unlimited", LIMIT, Limits by Operator;
    /// The size at which the database becomes read-only.
    STORAGE "storage": Quantity(Bytes, 16 * MB, 1 << 50) = "unlimited", LIMIT, Limits by Operator;
    /// WAL written.
    LOG_RATE "log_rate": Quantity(BytesPerSecond, 64 << 10, 1 << 40) = "unlimited", LIMIT, Limits by Operator;
    /// Client connections.
    SESSIONS "sessions": Quantity(Count, 1, 1_000_000) = "unlimited", LIMIT, Limits by Operator;
    /// Statements that run at once.
    ACTIVE_STATEMENTS "active_statements": Quantity(Count, 1, 1_000_000) = "unlimited", LIMIT, Limits by Operator;
    /// Logins, with a burst of one second's worth.
    LOGINS_PER_SECOND "logins_per_second": Quantity(Count, 1, 1_000_000) = "unlimited", LIMIT, Limits by Operator;
    /// Bytes sent to its clients.
    OUTPUT_RATE "output_rate": Quantity(BytesPerSecond, 64 << 10, 1 << 40) = "unlimited", LIMIT, Limits by Operator;
    /// How long a transaction may stay open.
    TRANSACTION_AGE "transaction_age": Quantity(Milliseconds, 1_000, 365 * 86_400_000) = "unlimited", LIMIT, Limits by Operator;
    /// WAL of one transaction.
    TRANSACTION_LOG "transaction_log": Quantity(Bytes, MB, 1 << 50) = "unlimited", LIMIT, Limits by Operator;
    /// A session's rows in `pg_locks`.
    TRANSACTION_LOCKS "transaction_locks": Quantity(Count, 10, 1_000_000_000) = "unlimited", LIMIT, Limits by Operator;

    /// CPUs that the sessions of all its databases use at most, on each node.
    BUDGET_CPU_MAX "budget_cpu_max": Quantity(Cores, 100, 1_000_000) = "unlimited", SERVER, Budget;
    /// Memory of the sessions of all its databases, on each node.
    BUDGET_MEMORY "budget_memory": Quantity(Bytes, 64 * MB, 1 << 50) = "unlimited", SERVER, Budget;
    /// Their temporary files, on each node. Until it is set, budget_storage is the limit.
    BUDGET_TEMP_FILES "budget_temp_files": Quantity(Bytes, MB, 1 << 50) = "unlimited", SERVER, Budget;
    /// Client connections to all its databases.
    BUDGET_SESSIONS "budget_sessions": Quantity(Count, 1, 1_000_000) = "unlimited", SERVER, Budget;
    /// The total size at which all its databases become read-only.
    BUDGET_STORAGE "budget_storage": Quantity(Bytes, 16 * MB, 1 << 50) = "unlimited", SERVER, Budget;
    /// WAL that all its databases write.
    BUDGET_LOG_RATE "budget_log_rate": Quantity(BytesPerSecond, 64 << 10, 1 << 40) = "unlimited", SERVER, Budget;

    /// The copies that a new database gets. One is for development only: it has no failover, and is lost with its disk.
    COPIES "copies": Choice(&["3", "1"]) = "3", CLUSTER, Replication;
    /// Whether a lost primary is replaced. While suspended, the database waits for its primary to return.
    FAILOVER "failover": Choice(&["automatic", "suspended"]) = "automatic", INHERITED, Replication;
    /// Writers are slowed so that each secondary can replay its WAL within this time.
    RECOVERY_TIME "recovery_time": Seconds(0, 86_400) = "30", INHERITED, Replication by Operator;
    /// How often all pages of all replicas are read and checked.
    SCRUB_INTERVAL "scrub_interval": Seconds(0, 366 * 86_400) = "604800", INHERITED, Replication, needs Repair;
    /// How fast each node reads for scrubs.
    SCRUB_RATE "scrub_rate": Quantity(BytesPerSecond, MB, 1 << 34) = "20971520", CLUSTER, Replication, needs Repair;
    // The range of pg_basebackup's --max-rate.
    /// How fast a new replica copies the data files. The default does not slow a restore; a rate that is set does.
    COPY_RATE "copy_rate": Quantity(BytesPerSecond, 32 << 10, 1 << 30) = "104857600", INHERITED, Replication by Operator;

    /// Whether clients can use logical replication. A change restarts the replicas, with a switchover.
    LOGICAL "logical": Choice(&["off", "on"]) = "off", DATABASE, Replication;
    /// A logical slot that retains more WAL is lost. So is one that retains three quarters of what a replica has room for.
    SLOT_RETENTION "slot_retention": Quantity(Bytes, 32 * MB, 1 << 50) = "unlimited", INHERITED, Replication by Operator;

    /// The paired region that keeps copies of the server. A database can turn its own copies off.
    GEO "geo": RegionName = "off", &[Server, Database], Replication;
    /// The other region's archive, as this one reaches it. Otherwise its own archive is tried, and then the link.
    GEO_ARCHIVE "geo_archive": ArchiveAddress = "none", CLUSTER, Replication;

    /// The directory or object storage for backups.
    ARCHIVE "archive": ArchiveAddress = "none", INHERITED, Backups;
    /// Encrypts the backups. The secret half of each key opens them.
    ARCHIVE_RECOVERY_KEY "archive_recovery_key": PublicKeys = "none", INHERITED, Backups;
    /// Every second of this time can be restored.
    ARCHIVE_KEEP "archive_keep": Seconds(1, CENTURY_S) = "1209600", INHERITED, Backups;
    /// Everything stays this much longer. It must exceed the time of a base backup.
    ARCHIVE_GRACE "archive_grace": Seconds(1, CENTURY_S) = "172800", INHERITED, Backups;
    /// How often new WAL is archived.
    ARCHIVE_RPO "archive_rpo": Seconds(1, 3_600) = "1", INHERITED, Backups;
    /// A base backup is taken when the WAL since the last one would replay for longer, and at least weekly.
    ARCHIVE_MAX_REPLAY "archive_max_replay": Seconds(1, CENTURY_S) = "300", INHERITED, Backups;
    /// How often a restore is tested.
    ARCHIVE_PROOF_EVERY "archive_proof_every": Seconds(0, CENTURY_S) = "2592000", INHERITED, Backups;

    /// Whether load is evened out without REBALANCE. `primaries`, which new clusters begin with, only returns primaries to a node that is back.
    BALANCE "balance": Choice(&["automatic", "primaries", "manual"]) = "manual", CLUSTER, Placement;
    /// Primaries or replicas by which a node must differ from its share.
    BALANCE_COUNT "balance_count": Integer(1, 100_000) = "3", CLUSTER, Placement;
    /// By how much its primaries must differ as well.
    BALANCE_PRIMARIES_PERCENT "balance_primaries_percent": Integer(1, 1_000) = "10", CLUSTER, Placement;
    /// By how much its replicas, CPU use or data must differ.
    BALANCE_LOAD_PERCENT "balance_load_percent": Integer(1, 1_000) = "20", CLUSTER, Placement;
    /// Nothing moves by itself for this long after a node came or went.
    BALANCE_QUIET_S "balance_quiet_s": Integer(1, 604_800) = "120", CLUSTER, Placement;
    /// Automatic balancing leaves a database alone for this long after a step.
    BALANCE_REST_S "balance_rest_s": Integer(0, 604_800) = "3600", CLUSTER, Placement;
    /// Concurrent switchovers of plans, drains and removals.
    SWAPS_AT_ONCE "swaps_at_once": Integer(1, 1_000) = "4", CLUSTER, Placement;
    /// Their concurrent moves. A node has at most one in and one out.
    MOVES_AT_ONCE "moves_at_once": Integer(1, 1_000) = "2", CLUSTER, Placement;
    /// Lost replicas that a node receives at once, and that it sends.
    REBUILDS_PER_NODE "rebuilds_per_node": Integer(1, 100) = "2", CLUSTER, Placement;
    /// No replica is placed that would fill a disk beyond this.
    DISK_LIMIT_PERCENT "disk_limit_percent": Integer(1, 100) = "80", CLUSTER, Placement;
    /// UNDROP DATABASE works for this long, if disks allow.
    KEEP_DROPPED_S "keep_dropped_s": Integer(0, u32::MAX) = "604800", CLUSTER, Placement;

    /// A database without a statement for this long stops its processes. The next one wakes it.
    SLEEP_AFTER "sleep_after": Seconds(0, 366 * 86_400) = "0", INHERITED, Sleep by Operator;
    /// Memory of each node for the awake replicas of such databases. They never get more than half of the node's.
    AWAKE_MEMORY "awake_memory": Quantity(Bytes, 64 * MB, 1 << 50) = "unlimited", CLUSTER, Sleep;

    /// The deployment unit that the server is an instance of. `quorate apply` sets this and those below.
    UNIT "unit": Label = "", SERVER, Units;
    /// What the instance is for.
    UNIT_PURPOSE "unit_purpose": Label = "", SERVER, Units;
    /// The last version of the unit that was applied whole.
    UNIT_VERSION "unit_version": Label = "", SERVER, Units;
    /// The version that is being applied.
    UNIT_PENDING "unit_pending": Label = "", SERVER, Units;
    /// The values that the instance was given, for `apply --all`. Admins see them in `SHOW UNITS`.
    UNIT_PARAMETERS "unit_parameters": PrivateText = "", SERVER, Units, needs Rollouts;
    /// Why the last `apply` has failed. Admins see it in `SHOW UNITS`.
    UNIT_ERROR "unit_error": PrivateText = "", SERVER, Units, needs Rollouts;
    /// A digest of the scripts that the database has run, so that a plan need not wake it.
    UNIT_SCRIPTS "unit_scripts": Label = "", DATABASE, Units;
}
