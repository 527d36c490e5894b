//! The configuration of an instance, as text. It is generated before every start and belongs to the daemon: what
//! a base backup, pg_rewind or ALTER SYSTEM left behind is overwritten.

use super::error::InstanceError;
use super::files::{self, Durability};
use super::limits::InstanceLimits;
use super::log_filter;
use super::paths::Paths;
use super::user::OsUser;
use super::version::Version;
use quorate_model::configuration::{SENTINEL_SYNC_NAMES, sync_names_setting};
use quorate_model::parameters::Parameters;
use quorate_model::{Capacity, ClusterSetting, ReplicaId};
use quorate_sql::quote::{config_value, conninfo_value};
use std::fmt::Write;
use std::path::Path;

/// The role that initdb makes: the daemon's own, a superuser; never a tenant's.
pub const SUPERUSER: &str = "quorate";
/// The one extension that tenants may create and that must be loaded at the start.
pub const STATEMENT_STATISTICS: &str = "pg_stat_statements";
/// In PGDATA, beside postgresql.conf, which only includes it.
const DAEMON_FILE: &str = "quorate.conf";
/// The file of ALTER SYSTEM, which PostgreSQL reads last.
pub const OVERRIDES_FILE: &str = "postgresql.auto.conf";

/// The settings that follow a database's objective.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskUse {
    /// Tenants cannot raise `temp_file_limit`, because that takes a superuser.
    pub temp_file_bytes: Option<u64>,
    /// Pages go to the disk as they are written. The kernel would gather them for many seconds, and every commit on the
    /// disk would then wait behind them.
    pub writes_evenly: bool,
    /// New WAL segments are not filled with zeros first. That halves their load on a slow disk, but makes small commits
    /// slower.
    pub has_sparse_wal: bool,
    /// `autovacuum_vacuum_cost_delay`, if not PostgreSQL's default.
    pub vacuum_delay_ms: Option<u64>,
}

/// What one instance's configuration depends on.
pub struct InstanceSettings<'a> {
    pub paths: &'a Paths,
    pub replica: ReplicaId,
    pub limits: &'a InstanceLimits,
    pub capacity: Capacity,
    pub disk_use: DiskUse,
    pub wal_budget_mib: u64,
    /// The database allows reads from secondaries.
    pub has_readers: bool,
    /// The operator's. They replace defaults; fixed ones are not among them.
    pub parameters: Parameters,
    pub version: Version,
    /// Whether [`STATEMENT_STATISTICS`] is installed.
    pub has_statement_statistics: bool,
    /// Never empty (safety:explicit-sync-names).
    pub sync_names: &'a str,
}

impl InstanceSettings<'_> {
    /// Writes the settings, and empties what ALTER SYSTEM wrote. Blocking.
    pub fn write_all(&self, user: &OsUser) -> Result<(), InstanceError> {
        let data = &self.paths.data;
        self.put(user, &data.join("postgresql.conf"), &main_file())?;
        self.put(user, &data.join(OVERRIDES_FILE), "")?;
        self.write_daemon_file(user)
    }

    /// Writes the file that changes at run time. It is not flushed, because every start regenerates it.
    pub fn write_daemon_file(&self, user: &OsUser) -> Result<(), InstanceError> {
        self.put(user, &self.paths.data.join(DAEMON_FILE), &self.daemon_file())
    }

    fn put(&self, user: &OsUser, path: &Path, text: &str) -> Result<(), InstanceError> {
        files::replace(path, text, Durability::Volatile, Some(user))
    }

    fn daemon_file(&self) -> String {
        let l = self.limits;
        let mut out = String::from("# Written by quorate; changes are lost.\n");
        let mut set = |name: &str, value: &str| {
            // Writing to a String cannot fail.
            let _ = writeln!(out, "{name} = {}", config_value(value));
        };
        set("listen_addresses", "");
        set("port", "5432");
        set("unix_socket_directories", &self.paths.sockets.to_string_lossy());
        set("unix_socket_permissions", "0700");
        for setting in ClusterSetting::ALL {
            set(setting.name(), &self.capacity[setting].to_string());
        }
        set("superuser_reserved_connections", &l.reserved_connections.to_string());
        set("shared_buffers", &format!("{}MB", l.shared_buffers_mib));
        if let Some(bytes) = self.disk_use.temp_file_bytes {
            set("temp_file_limit", &format!("{}kB", bytes >> 10));
        }
        if self.disk_use.writes_evenly {
            set("backend_flush_after", "256kB");
        }
        if self.disk_use.has_sparse_wal {
            set("wal_init_zero", "off");
        }
        if let Some(delay) = self.disk_use.vacuum_delay_ms {
            set("autovacuum_vacuum_cost_delay", &format!("{delay}ms"));
        }

        set("wal_level", "replica");
        set("fsync", "on");
        set("full_page_writes", "on");
        set("wal_log_hints", "on");
        set("synchronous_commit", "on");
        set("synchronous_standby_names", sync_names_setting(self.sync_names));
        // No commit can be acknowledged, so writes fail at once by default instead of waiting.
        let read_only = self.sync_names == SENTINEL_SYNC_NAMES;
        set("default_transaction_read_only", if read_only { "on" } else { "off" });
        set("max_wal_size", &format!("{}MB", l.max_wal_size_mib));

        set("max_replication_slots", &l.max_replication_slots.to_string());
        set("wal_keep_size", &format!("{}MB", l.wal_keep_size_mib));
        set("max_slot_wal_keep_size", &format!("{}MB", self.wal_budget_mib));
        set("wal_sender_timeout", &format!("{}ms", l.wal_sender_timeout_ms));
        set("wal_receiver_timeout", &format!("{}ms", l.wal_receiver_timeout_ms));
        set("wal_receiver_status_interval", "1s");
        // A standby sleeps this long before it follows a new primary. The tunnel holds early connections, so
        // retries are rare.
        set("wal_retrieve_retry_interval", "20ms");
        set("hot_standby", "on");
        // Replay never waits for a reader: a fence needs it to reach the end of the log.
        set("max_standby_streaming_delay", "0");
        set("max_standby_archive_delay", "0");
        // Otherwise every vacuum could cancel a reader.
        set("hot_standby_feedback", if self.has_readers { "on" } else { "off" });
        set("primary_conninfo", &self.primary_conninfo());
        set("primary_slot_name", &self.replica.standby_name());
        set("recovery_target_timeline", "latest");
        set("restore_command", "");
        set("archive_mode", "off");

        // Before it replays the log after a crash, the server flushes what it may have written before: one call
        // instead of one for each of a thousand files.
        set("recovery_init_sync_method", "syncfs");
        // An automatic restart would silently expose unacknowledged commits.
        set("restart_after_crash", "off");
        set("password_encryption", "scram-sha-256");
        set("timezone", "UTC");
        set("log_timezone", "UTC");
        set("default_text_search_config", "pg_catalog.english");
        for name in ["lc_messages", "lc_monetary", "lc_numeric", "lc_time"] {
            set(name, "C");
        }

        if self.has_statement_statistics {
            set("pg_stat_statements.max", "2000");
            // Such statements hold passwords.
            set("pg_stat_statements.track_utility", "off");
            // It does nothing without ids, which only a database with the extension turns on.
            set("compute_query_id", "off");
        }

        for (name, value) in &self.parameters {
            set(name, value);
        }
        let wanted = self.parameters.get("shared_preload_libraries").map_or("", |list| list.trim());
        let adds_statistics = self.has_statement_statistics && !wanted.contains(STATEMENT_STATISTICS);
        let libraries = adds_statistics.then_some(STATEMENT_STATISTICS).into_iter().chain([wanted]);
        set("shared_preload_libraries", &Vec::from_iter(libraries.filter(|list| !list.is_empty())).join(","));

        // The daemon keeps a tenant's errors out of the log, because they may hold secrets.
        set("log_destination", "stderr");
        set("logging_collector", "off");
        set("log_line_prefix", &log_filter::line_prefix());
        if !self.parameters.get("log_min_messages").is_some_and(|level| log_filter::includes_warnings(level))
        {
            set("log_min_messages", "warning");
        }
        let keeps_errors =
            self.parameters.get("log_min_messages").is_some_and(|level| log_filter::includes_errors(level));
        if !keeps_errors && !self.parameters.contains_key("log_min_error_statement") {
            set("log_min_error_statement", "panic");
        }
        for (name, value) in self.version.settings() {
            set(name, value);
        }
        out
    }

    /// Always points at the tunnel, so a failover does not change it.
    fn primary_conninfo(&self) -> String {
        format!(
            "host={} port=5432 user={SUPERUSER} application_name={} sslmode=disable gssencmode=disable",
            conninfo_value(&self.paths.tunnel.to_string_lossy()),
            self.replica.standby_name(),
        )
    }
}

fn main_file() -> String {
    format!("# Written by quorate before every start; changes are lost.\ninclude '{DAEMON_FILE}'\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(clippy::unwrap_used)]
    fn a_tunnel_path_with_quotes_survives_both_layers() {
        let paths = Paths::new(Path::new("/var/q"), Path::new("/run/o'q"), ReplicaId(9)).unwrap();
        let settings = InstanceSettings {
            paths: &paths,
            replica: ReplicaId(9),
            limits: &InstanceLimits::default(),
            capacity: Capacity::default(),
            disk_use: DiskUse::default(),
            wal_budget_mib: 1,
            has_readers: false,
            parameters: [("work_mem".to_owned(), "1'\nfsync = off".to_owned())].into(),
            version: Version { major: 15, minor: 0 },
            has_statement_statistics: false,
            sync_names: SENTINEL_SYNC_NAMES,
        };
        let text = settings.daemon_file();
        assert!(text.contains(r"primary_conninfo = 'host=''/run/o\\''q/9t'' port=5432"), "{text}");
        assert!(text.contains("synchronous_standby_names = 'ANY 1 (quorate_nobody)'"));
        assert!(text.contains("primary_slot_name = 'r9'"));
        assert!(text.contains("default_transaction_read_only = 'on'"));
        assert!(!text.contains("allow_alter_system"));
        assert!(text.contains(r"work_mem = '1''\nfsync = off'"), "{text}");
    }
}
