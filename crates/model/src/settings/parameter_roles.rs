//! The role that may set each of PostgreSQL's parameters.

use super::fixed::matches_any;
use crate::OperatorRole;

/// Names, or their beginnings before `*`. None of these loads code, gives rights or logs a tenant's data.
#[rustfmt::skip]
pub const TUNING_PARAMETERS: &[&str] = &[
    "autovacuum_*", "backend_flush_after", "bgwriter_*", "bytea_output", "checkpoint_*", "commit_delay",
    "commit_siblings", "compute_query_id", "constraint_exclusion", "cpu_*", "cursor_tuple_fraction",
    "datestyle", "deadlock_timeout", "default_statistics_target", "default_toast_compression", "effective_*",
    "enable_*", "extra_float_digits", "from_collapse_limit", "geqo*", "gin_*", "hash_mem_multiplier",
    "huge_page*", "idle_in_transaction_session_timeout", "intervalstyle", "io_*", "jit", "jit_above_cost",
    "jit_inline_above_cost", "jit_optimize_above_cost", "join_collapse_limit", "lc_monetary", "lc_numeric",
    "lc_time", "lock_timeout", "log_autovacuum_min_duration", "log_checkpoints", "log_connections",
    "log_disconnections", "log_lock_waits", "log_temp_files", "logical_decoding_work_mem", "maintenance_*",
    "max_parallel_*", "max_pred_locks_*", "max_wal_size", "min_parallel_*", "min_wal_size", "parallel_*",
    "plan_cache_mode", "random_page_cost", "seq_page_cost", "shared_buffers", "statement_timeout",
    "temp_buffers", "timezone", "track_activity_query_size", "track_commit_timestamp", "track_functions",
    "track_io_timing", "track_wal_io_timing", "vacuum_*", "wal_buffers", "wal_compression", "wal_writer_*",
    "work_mem",
];

/// An unknown parameter takes an admin, and so does every parameter of an extension.
pub fn role_for_parameter(name: &str) -> OperatorRole {
    let is_tuning = !name.contains('.') && matches_any(TUNING_PARAMETERS, name);
    if is_tuning { OperatorRole::Operator } else { OperatorRole::Admin }
}
