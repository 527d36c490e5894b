//! PostgreSQL's parameters that an operator cannot set.

/// Names, or their beginnings before `*`, each group with its reason.
pub const FIXED_PARAMETERS: &[(&[&str], &str)] = &[
    (
        &["fsync", "full_page_writes", "synchronous_*", "data_sync_retry", "restart_after_crash"],
        "an acknowledged commit could be lost, or one without a quorum be seen",
    ),
    (
        &[
            "wal_level",
            "wal_log_hints",
            "hot_standby*",
            "max_standby_*",
            "max_replication_slots",
            "idle_replication_slot_timeout",
            "sync_replication_slots",
            "primary_*",
            "promote_trigger_file",
            "recovery_end_command",
            "recovery_init_sync_method",
            "recovery_min_apply_delay",
            "recovery_target*",
            "wal_receiver_*",
            "wal_retrieve_retry_interval",
            "wal_sender_timeout",
        ],
        "replication and failover depend on it",
    ),
    (
        &[
            "archive_mode",
            "archive_command",
            "archive_library",
            "archive_timeout",
            "archive_cleanup_command",
            "restore_command",
        ],
        "Quorate archives WAL itself, by the setting archive",
    ),
    (
        &[
            "listen_addresses",
            "port",
            "unix_socket_*",
            "ssl*",
            "krb_*",
            "gss_*",
            "bonjour*",
            "db_user_namespace",
            "password_encryption",
            "reserved_connections",
            "superuser_reserved_connections",
        ],
        "clients connect to Quorate, and only Quorate connects to PostgreSQL",
    ),
    (
        &["block_size", "data_checksums", "segment_size", "wal_block_size", "wal_segment_size"],
        "the format of the database's files has it",
    ),
    (
        &[
            "data_directory",
            "config_file",
            "hba_file",
            "ident_file",
            "external_pid_file",
            "dynamic_library_path",
            "extension_control_path",
            "allow_alter_system",
        ],
        "Quorate manages the instance's files",
    ),
    (
        &[
            "log_destination",
            "logging_collector",
            "log_directory",
            "log_file*",
            "log_rotation_*",
            "log_truncate_on_rotation",
            "log_line_prefix",
            "log_error_verbosity",
            "syslog_*",
            "lc_messages",
        ],
        "Quorate writes and reads the log, which quorate logs shows",
    ),
    (
        &[
            "client_encoding",
            "client_min_messages",
            "default_transaction_*",
            "exit_on_error",
            "idle_session_timeout",
            "session_replication_role",
            "standard_conforming_strings",
            "track_activities",
            "transaction_*",
        ],
        "it would reach Quorate's own sessions too; set it with ALTER DATABASE or ALTER ROLE inside the database",
    ),
    (
        &["session_preload_libraries", "local_preload_libraries"],
        "a missing library would stop every login; use shared_preload_libraries",
    ),
    (&["temp_file_limit"], "the setting temp_files decides it"),
];

/// Why the parameter cannot be set, if so.
pub fn fixed_because(name: &str) -> Option<&'static str> {
    FIXED_PARAMETERS.iter().find(|(patterns, _)| matches_any(patterns, name)).map(|(_, reason)| *reason)
}

pub(super) fn matches_any(patterns: &[&str], name: &str) -> bool {
    let matches =
        |pattern: &&str| pattern.strip_suffix('*').map_or(*pattern == name, |start| name.starts_with(start));
    patterns.iter().any(matches)
}
