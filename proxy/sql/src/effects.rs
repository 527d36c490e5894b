//! The effects that a text may have on its session.

/// The kinds of session state that a statement may change or read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Effects(u32);

impl Effects {
    pub const NONE: Effects = Effects(0);
    /// The session settings listed in [`TextAnalysis::settings`].
    pub const SETTINGS: Effects = Effects(1);
    /// Settings of unknown names, possibly `synchronous_commit`.
    pub const ANY_SETTING: Effects = Effects(1 << 1);
    pub const LISTEN: Effects = Effects(1 << 2);
    /// Statements prepared or deallocated in SQL.
    pub const PREPARED: Effects = Effects(1 << 3);
    /// Temporary objects.
    pub const TEMPORARY: Effects = Effects(1 << 4);
    /// Advisory locks of the session.
    pub const LOCK: Effects = Effects(1 << 5);
    /// A cursor WITH HOLD.
    pub const CURSOR: Effects = Effects(1 << 6);
    /// Session state may have been released: UNLISTEN, CLOSE, DROP, DISCARD, an advisory unlock.
    pub const ENDS: Effects = Effects(1 << 7);
    /// A library was loaded by LOAD. The backend cannot be queried for this.
    pub const LIBRARY: Effects = Effects(1 << 8);
    /// The random generator was seeded. The backend cannot be queried for this.
    pub const RANDOM: Effects = Effects(1 << 9);
    /// A sequence advanced, which changes `lastval` and `currval`.
    pub const SEQUENCE: Effects = Effects(1 << 10);
    /// `lastval` or `currval` was called.
    pub const LAST_VALUE: Effects = Effects(1 << 11);
    /// Definitions may have changed, and with them the effects of other statements.
    pub const DEFINES: Effects = Effects(1 << 12);

    /// Any effect is possible.
    pub const UNKNOWN: Effects = Effects((1 << 13) - 1);

    /// A function may revoke a login. `UNKNOWN` does not include this, because it makes the client wait for the server's
    /// other databases.
    pub const REVOKES: Effects = Effects(1 << 16);

    /// A function may change data. That is no session state, so only [`crate::writes_nothing`] sees it.
    pub(crate) const WRITES: Effects = Effects(1 << 13);
    /// Instead of `DEFINES`; see [`TextAnalysis::is_plain_ddl`].
    pub(crate) const DEFINES_PLAIN: Effects = Effects(1 << 14);
    /// See [`TextAnalysis::uses_new_objects`].
    pub(crate) const USES_NEW: Effects = Effects(1 << 15);

    pub const fn bits(self) -> u32 {
        self.0
    }

    /// Ignores unknown bits.
    pub const fn from_bits(bits: u32) -> Effects {
        Effects(bits & Effects::UNKNOWN.with(Effects::REVOKES).0)
    }

    /// Whether the two sets intersect.
    pub const fn has(self, any: Effects) -> bool {
        self.0 & any.0 != 0
    }

    pub const fn with(self, other: Effects) -> Effects {
        Effects(self.0 | other.0)
    }

    pub const fn without(self, other: Effects) -> Effects {
        Effects(self.0 & !other.0)
    }

    pub const fn is_none(self) -> bool {
        self.0 == 0
    }
}

/// The result of analysing a text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TextAnalysis {
    pub effects: Effects,
    /// Lowercase names of the settings that may have changed for the session.
    pub settings: Vec<Box<[u8]>>,
    /// Custom settings (names with a dot) that exist on the backend afterwards, even after SET LOCAL or a
    /// rollback.
    pub placeholders: Vec<Box<[u8]>>,
    /// Zero-based indexes of the parameters whose values are setting names.
    pub named_by: Vec<u16>,
    /// Custom settings mentioned by a definition in the text.
    pub mentions: Vec<Box<[u8]>>,
    /// Its DDL gives no name of the catalog another effect than advancing a sequence or writing.
    pub is_plain_ddl: bool,
    /// A statement follows other DDL than that, so the catalog may lack its effects.
    pub uses_new_objects: bool,
}

impl TextAnalysis {
    /// Adds the settings and placeholders of `other`.
    pub fn add_names(&mut self, other: &TextAnalysis) {
        for (all, more) in
            [(&mut self.settings, &other.settings), (&mut self.placeholders, &other.placeholders)]
        {
            for name in more {
                if !add_name(all, name) {
                    self.effects = self.effects.with(Effects::ANY_SETTING);
                    break;
                }
            }
        }
    }

    pub(super) fn of_session(self) -> TextAnalysis {
        let is_plain_ddl = self.effects.has(Effects::DEFINES_PLAIN) && !self.effects.has(Effects::DEFINES);
        let effects = Effects::from_bits(self.effects.0).with(if is_plain_ddl {
            Effects::DEFINES
        } else {
            Effects::NONE
        });
        let uses_new_objects =
            self.effects.has(Effects::USES_NEW) && effects.without(Effects::REVOKES) != Effects::UNKNOWN;
        TextAnalysis { effects, is_plain_ddl, uses_new_objects, ..self }
    }

    /// Adds all effects and names of `other`.
    pub(super) fn join(&mut self, other: TextAnalysis) {
        self.effects = self.effects.with(other.effects);
        self.add_names(&other);
        other.named_by.into_iter().for_each(|number| add(&mut self.named_by, number));
        other.mentions.into_iter().for_each(|name| add(&mut self.mentions, name));
    }
}

/// Names recorded per text; more than PostgreSQL has built-in settings.
const MAX_NAMES: usize = 512;

/// Adds a name unless it is present. Returns false if the list is full.
#[must_use]
pub fn add_name(list: &mut Vec<Box<[u8]>>, name: &[u8]) -> bool {
    if list.iter().any(|known| **known == *name) {
        return true;
    }
    let has_room = list.len() < MAX_NAMES;
    if has_room {
        list.push(name.into());
    }
    has_room
}

pub(super) fn add<T: PartialEq>(list: &mut Vec<T>, new: T) {
    if !list.contains(&new) {
        list.push(new);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_bits() {
        let bits = |effects: Effects| effects.bits().to_be_bytes();
        quorate_recorded::records!("effects")
            .fixed("settings", bits(Effects::SETTINGS))
            .fixed("any setting", bits(Effects::ANY_SETTING))
            .fixed("listen", bits(Effects::LISTEN))
            .fixed("prepared", bits(Effects::PREPARED))
            .fixed("temporary", bits(Effects::TEMPORARY))
            .fixed("lock", bits(Effects::LOCK))
            .fixed("cursor", bits(Effects::CURSOR))
            .fixed("ends", bits(Effects::ENDS))
            .fixed("library", bits(Effects::LIBRARY))
            .fixed("random", bits(Effects::RANDOM))
            .fixed("sequence", bits(Effects::SEQUENCE))
            .fixed("last value", bits(Effects::LAST_VALUE))
            .fixed("defines", bits(Effects::DEFINES))
            .fixed("revokes", bits(Effects::REVOKES))
            .check();
    }
}
