//! What the admin login has of a superuser's rights, and may give to other roles.

/// Of PostgreSQL's own roles.
pub const OFFERED_ROLES: [&str; 6] = [
    "pg_monitor",
    "pg_read_all_settings",
    "pg_read_all_stats",
    "pg_stat_scan_tables",
    "pg_read_all_data",
    "pg_signal_backend",
];

/// Of the settings that only a superuser may change.
pub const OFFERED_SETTINGS: [&str; 9] = [
    "session_replication_role",
    "lo_compat_privileges",
    "log_min_duration_statement",
    "log_lock_waits",
    "log_statement",
    "log_temp_files",
    "deadlock_timeout",
    "track_functions",
    "track_io_timing",
];
