//! The keys of a terminal in raw mode.

use std::io::Read;
use tokio::sync::mpsc;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Key {
    Char(char),
    Up,
    Down,
    Enter,
    Backspace,
    Escape,
    /// Ctrl-C, which raises no signal in raw mode.
    Interrupt,
}

/// Ends when the terminal is gone.
pub fn read() -> mpsc::Receiver<Key> {
    let (keys, pressed) = mpsc::channel(64);
    std::thread::spawn(move || {
        let mut bytes = [0; 256];
        while let Ok(count @ 1..) = std::io::stdin().read(&mut bytes) {
            if parse(&String::from_utf8_lossy(&bytes[..count]))
                .into_iter()
                .any(|key| keys.blocking_send(key).is_err())
            {
                return;
            }
        }
    });
    pressed
}

/// A terminal sends the sequence of a key in one piece. Those of other keys are dropped.
fn parse(text: &str) -> Vec<Key> {
    let (mut chars, mut keys) = (text.chars().peekable(), Vec::new());
    while let Some(c) = chars.next() {
        keys.extend(match c {
            '\x1b' if chars.next_if(|next| matches!(next, '[' | 'O')).is_some() => {
                match chars.find(|last| ('@'..='~').contains(last)) {
                    Some('A') => Some(Key::Up),
                    Some('B') => Some(Key::Down),
                    _ => None,
                }
            }
            '\x1b' => Some(Key::Escape),
            '\r' | '\n' => Some(Key::Enter),
            '\x7f' | '\x08' => Some(Key::Backspace),
            '\x03' => Some(Key::Interrupt),
            c => (!c.is_control()).then_some(Key::Char(c)),
        });
    }
    keys
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequences_become_keys_or_nothing() {
        assert_eq!(
            parse("a\x1b[A\x1b[15~\x1bOB\r\x1b"),
            [Key::Char('a'), Key::Up, Key::Down, Key::Enter, Key::Escape]
        );
    }

    proptest::proptest! {
        #[test]
        fn no_control_character_becomes_text(text in "[\x00-\x7f\u{80}-\u{a0}]{0,20}") {
            proptest::prop_assert!(!parse(&text).iter().any(|key| matches!(key, Key::Char(c) if c.is_control())));
        }
    }
}
