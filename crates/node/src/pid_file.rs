//! Identifies a process by its pid and start time.

use std::fs;

/// A pid file's content. The start time guards against pid reuse.
pub fn pid_line(pid: u32) -> String {
    format!("{pid} {}\n", start_time(pid).unwrap_or(0))
}

/// Field 22 of /proc/PID/stat. `None` if the process has exited, including zombies.
pub fn start_time(pid: u32) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    let state = fields.next()?;
    if state == "Z" {
        return None;
    }
    fields.nth(18)?.parse().ok()
}
