//! What it takes, and what it opens, to allow an extension that PostgreSQL leaves to superusers.

/// These work only if their library, which has the same name, is loaded at the start.
pub const PRELOADED: [&str; 2] = ["pg_cron", "pgaudit"];

/// The directory below `run_dir` with the proxy's socket for pg_cron. Its name is no longer than an instance's.
pub const CRON_SOCKETS: &str = "c";

/// The names in a value of the setting `extensions`.
pub fn names(setting: &str) -> impl Iterator<Item = &str> {
    setting.split(',').filter(|name| !name.is_empty())
}

/// For the operator who allows it.
pub fn what_it_opens(extension: &str) -> &'static str {
    match extension {
        "postgres_fdw" | "dblink" => {
            "the tenant can connect from the nodes to any address that they reach, and log in there with a password"
        }
        "pg_cron" => {
            "the tenant's roles can schedule jobs, which log in without a password and keep the database awake"
        }
        "pgaudit" => "the tenant can write its statements, with their data, to the instance's log",
        "amcheck" | "pg_buffercache" | "pg_freespacemap" | "pg_prewarm" | "pg_visibility" | "pgstattuple" => {
            "the tenant can read whole tables and indexes of its database, at the cost of the node's disk"
        }
        _ => {
            "Quorate does not know it. Its script runs as the superuser, and its functions can do whatever the server's \
             system user can, also in the daemon's tables of that database"
        }
    }
}
