//! Reads `/proc/PID/stat`.

/// The fields that follow the program's name. The first is the state, which proc(5) counts as the third.
pub fn stat_fields(pid: u32) -> Option<Vec<String>> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name, in parentheses, may hold anything.
    Some(text.rsplit_once(')')?.1.split_whitespace().take(20).map(str::to_owned).collect())
}
