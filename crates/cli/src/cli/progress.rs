//! Shows the notices that count down, such as "n3: 12 left; …", as one bar on a terminal.

use parking_lot::Mutex;
use std::io::{IsTerminal, Write, stderr};

const BAR_WIDTH: u64 = 20;
/// To the beginning of the line, and erase it.
const ERASE: &str = "\r\x1b[K";

/// The most that was left, while a bar is shown.
static TOTAL: Mutex<Option<u64>> = Mutex::new(None);

/// False if the notice is for a line of its own.
pub fn show(notice: &str) -> bool {
    let Some((left, doing)) = count_down(notice).filter(|_| stderr().is_terminal()) else { return false };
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

fn count_down(notice: &str) -> Option<(u64, &str)> {
    let (before, doing) = notice.split_once(" left; ")?;
    Some((before.rsplit(' ').next()?.parse().ok()?, doing))
}

fn bar(left: u64, total: u64, doing: &str) -> String {
    let filled = ((total - left) * BAR_WIDTH).checked_div(total).unwrap_or(BAR_WIDTH) as usize;
    let (filled, width) = ("#".repeat(filled), BAR_WIDTH as usize);
    format!("[{filled:<width$}] {}/{total}  {}", total - left, doing.replace(char::is_control, " "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_left_becomes_a_bar() {
        assert_eq!(count_down("n3: 9 left; s.d: it waits"), Some((9, "s.d: it waits")));
        assert_eq!(count_down("op7: nothing left; done"), None);
        assert_eq!(bar(9, 12, "s.d"), "[#####               ] 3/12  s.d");
    }
}
