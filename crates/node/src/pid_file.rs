//! Identifies a process by its pid and start time.

use quorate_pg_files::process::stat_fields;

/// A pid file's content. The start time guards against pid reuse.
pub fn pid_line(pid: u32) -> String {
    format!("{pid} {}\n", start_time(pid).unwrap_or(0))
}

/// Field 22 of /proc/PID/stat. `None` if the process has exited, including zombies.
pub fn start_time(pid: u32) -> Option<u64> {
    stat_fields(pid).filter(|fields| fields.first().is_some_and(|state| state != "Z"))?.get(19)?.parse().ok()
}
