//! Shows work that counts down as one bar on a terminal.

use parking_lot::Mutex;
use std::io::{IsTerminal, Write, stderr};

const BAR_WIDTH: usize = 20;
/// To the beginning of the line, and erase it.
const ERASE: &str = "\r\x1b[K";

/// The most that was left, while a bar is shown.
static TOTAL: Mutex<Option<usize>> = Mutex::new(None);

/// Returns false without a terminal; the caller may then print a line.
pub fn show(left: usize, doing: &str) -> bool {
    if !stderr().is_terminal() {
        return false;
    }
    let mut shown = TOTAL.lock();
    let total = shown.unwrap_or(0).max(left);
    *shown = Some(total);
    // A line that wraps could not be erased.
    let width =
        crossterm::terminal::size().ok().filter(|size| size.0 > 0).map_or(80, |size| usize::from(size.0));
    let _ = write!(stderr(), "{ERASE}{}", String::from_iter(bar(left, total, doing).chars().take(width - 1)));
    true
}

/// Before anything else is printed.
pub fn clear() {
    if TOTAL.lock().take().is_some() {
        let _ = write!(stderr(), "{ERASE}");
    }
}

fn bar(left: usize, total: usize, doing: &str) -> String {
    let filled = ((total - left) * BAR_WIDTH).checked_div(total).unwrap_or(BAR_WIDTH);
    let filled = "#".repeat(filled);
    format!("[{filled:<BAR_WIDTH$}] {}/{total}  {}", total - left, doing.replace(char::is_control, " "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_left_becomes_a_bar() {
        assert_eq!(bar(9, 12, "s.d"), "[#####               ] 3/12  s.d");
    }
}
