//! Volatile functions that do not change session state.

use super::Effects;
use super::words::{self, WordClass};

/// All volatile built-ins of PostgreSQL 15 except those in [`words`], plus commonly used ones of later
/// versions. `tests/postgres/effects.rs` compares the list with a real catalog.
const BUILT_IN: &str = "
    RI_FKey_cascade_del RI_FKey_cascade_upd RI_FKey_check_ins RI_FKey_check_upd RI_FKey_noaction_del RI_FKey_noaction_upd
    RI_FKey_restrict_del RI_FKey_restrict_upd RI_FKey_setdefault_del RI_FKey_setdefault_upd RI_FKey_setnull_del
    RI_FKey_setnull_upd amvalidate bernoulli brin_desummarize_range brin_summarize_new_values brin_summarize_range
    brinhandler bthandler clock_timestamp current_query currtid2 dsnowball_init dsnowball_lexize gen_random_uuid
    gin_clean_pending_list ginhandler gisthandler hashhandler heap_tableam_handler lo_close lo_creat lo_create lo_export
    lo_from_bytea lo_get lo_import lo_lseek lo_lseek64 lo_open lo_put lo_tell lo_tell64 lo_truncate lo_truncate64
    lo_unlink loread lowrite pg_advisory_xact_lock pg_advisory_xact_lock_shared pg_blocking_pids pg_cancel_backend
    pg_collation_actual_version pg_control_checkpoint pg_control_init pg_control_recovery pg_control_system
    pg_create_restore_point pg_current_logfile pg_current_wal_flush_lsn pg_current_wal_insert_lsn pg_current_wal_lsn
    pg_database_collation_actual_version pg_database_size pg_drop_replication_slot pg_export_snapshot
    pg_get_backend_memory_contexts pg_get_multixact_members pg_get_shmem_allocations pg_get_wal_replay_pause_state
    pg_get_wal_resource_managers pg_hba_file_rules pg_ident_file_mappings pg_indexes_size pg_is_in_recovery
    pg_is_wal_replay_paused pg_isolation_test_session_is_blocked pg_jit_available pg_last_committed_xact
    pg_last_wal_receive_lsn pg_last_wal_replay_lsn pg_last_xact_replay_timestamp pg_lock_status
    pg_log_backend_memory_contexts pg_logical_emit_message pg_ls_archive_statusdir pg_ls_dir pg_ls_logdir
    pg_ls_logicalmapdir pg_ls_logicalsnapdir pg_ls_replslotdir pg_ls_tmpdir pg_ls_waldir pg_notification_queue_usage
    pg_notify pg_partition_ancestors pg_partition_tree pg_prepared_xact pg_promote pg_read_binary_file pg_read_file
    pg_read_file_old pg_relation_size pg_reload_conf pg_replication_origin_progress
    pg_replication_origin_session_is_setup pg_replication_origin_session_progress pg_replication_slot_advance
    pg_rotate_logfile pg_rotate_logfile_old pg_safe_snapshot_blocking_pids pg_sequence_last_value
    pg_show_all_file_settings pg_show_replication_origin_status pg_sleep pg_sleep_for pg_sleep_until
    pg_stat_clear_snapshot pg_stat_file pg_stat_force_next_flush pg_stat_get_recovery_prefetch
    pg_stat_get_xact_blocks_fetched pg_stat_get_xact_blocks_hit pg_stat_get_xact_function_calls
    pg_stat_get_xact_function_self_time pg_stat_get_xact_function_total_time pg_stat_get_xact_numscans
    pg_stat_get_xact_tuples_deleted pg_stat_get_xact_tuples_fetched pg_stat_get_xact_tuples_hot_updated
    pg_stat_get_xact_tuples_inserted pg_stat_get_xact_tuples_returned pg_stat_get_xact_tuples_updated
    pg_stat_have_stats pg_stat_reset pg_stat_reset_replication_slot pg_stat_reset_shared
    pg_stat_reset_single_function_counters pg_stat_reset_single_table_counters pg_stat_reset_slru
    pg_stat_reset_subscription_stats pg_switch_wal pg_table_size pg_tablespace_size pg_terminate_backend
    pg_total_relation_size pg_try_advisory_xact_lock pg_try_advisory_xact_lock_shared pg_wal_replay_pause
    pg_wal_replay_resume pg_xact_commit_timestamp pg_xact_commit_timestamp_origin pg_xact_status plpgsql_call_handler
    plpgsql_inline_handler plpgsql_validator random spghandler suppress_redundant_updates_trigger system timeofday
    tsvector_update_trigger tsvector_update_trigger_column txid_status unique_key_recheck
    array_sample array_shuffle random_normal uuidv4 uuidv7";

/// Functions of the extensions shipped with PostgreSQL, and in the last line those of `pg_cron` and `pgaudit`.
const OF_EXTENSIONS: &str = "
    blhandler bt_index_check bt_index_parent_check dintdict_init dintdict_lexize dxsyn_init dxsyn_lexize file_fdw_handler
    file_fdw_validator gen_random_bytes gen_random_uuid gen_salt insert_username int_agg_final_array int_agg_state
    lo_manage moddatetime normal_rand pg_buffercache_pages pg_prewarm pg_relpages pg_stat_statements
    pg_stat_statements_info pg_stat_statements_reset pgp_pub_encrypt pgp_pub_encrypt_bytea pgp_sym_encrypt
    pgp_sym_encrypt_bytea pgrowlocks pgstatginindex pgstathashindex pgstatindex pgstattuple pgstattuple_approx
    postgres_fdw_handler postgres_fdw_validator ssl_cipher ssl_client_cert_present ssl_client_dn ssl_client_dn_field
    ssl_client_serial ssl_extension_info ssl_is_used ssl_issuer_dn ssl_issuer_field ssl_version system_rows system_time
    triggered_change_notification unaccent_init unaccent_lexize uuid_generate_v1 uuid_generate_v1mc uuid_generate_v4
    xslt_process
    alter_job job_cache_invalidate schedule schedule_in_database unschedule pgaudit_ddl_command_end pgaudit_sql_drop";

/// How the names begin of those above that change data, or something else outside the session.
const WRITERS: &str = "brin_ gin_clean lo_creat lo_export lo_from lo_import lo_manage lo_put lo_truncate lo_unlink lowrite \
    pg_cancel pg_create pg_drop pg_logical pg_notify pg_promote pg_stat_reset pg_stat_statements_reset pg_switch pg_terminate \
    alter_job schedule unschedule";

fn writes(name: &[u8]) -> Effects {
    let is_writer = WRITERS.split_ascii_whitespace().any(|begin| name.starts_with(begin.as_bytes()));
    if is_writer { Effects::WRITES } else { Effects::NONE }
}

fn is_among(name: &[u8], list: &str) -> bool {
    list.split_ascii_whitespace().any(|known| known.as_bytes() == name)
}

/// The effects of a volatile built-in function.
pub(super) fn built_in(name: &[u8]) -> Effects {
    match words::find(name, words::hash(name)) {
        WordClass::Function(effects) => effects,
        WordClass::SetConfig => Effects::ANY_SETTING,
        _ if is_among(name, BUILT_IN) => writes(name),
        _ => Effects::UNKNOWN,
    }
}

/// Whether a built-in function that is volatile or listed in `words` has effects on the session.
pub fn has_session_effects(name: &str) -> bool {
    !built_in(name.as_bytes()).without(Effects::WRITES).is_none()
}

/// The effects of a volatile C function.
pub(super) fn of_extension(name: &[u8]) -> Effects {
    match name {
        b"autoinc" => Effects::SEQUENCE,
        // From pg_trgm.
        b"set_limit" => Effects::ANY_SETTING,
        _ if is_among(name, OF_EXTENSIONS) => writes(name),
        _ => Effects::UNKNOWN,
    }
}
