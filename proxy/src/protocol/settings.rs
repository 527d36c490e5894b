//! Settings of a session, and the style in which PostgreSQL reads literals for it.

use super::interner::Interner;
use super::params::Params;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

thread_local! {
    static SETTINGS: RefCell<Interner<BTreeMap<Text, Text>>> = RefCell::default();
    static STYLES: RefCell<Interner<[Text; STYLE.len()]>> = RefCell::default();
}

/// A name or a value, in the client's encoding.
pub type Text = Box<[u8]>;

/// A session's settings by lower-case name.
///
/// PostgreSQL never removes a custom variable (a name with a dot), even after SET LOCAL. Such a variable
/// stays here with an empty value.
#[derive(Clone, Debug, Default, Eq, Hash)]
#[allow(clippy::derived_hash_with_manual_eq)] // equal values have equal hashes: comparing pointers is only a shortcut
pub struct SessionSettings(Option<Arc<BTreeMap<Text, Text>>>);

impl PartialEq for SessionSettings {
    fn eq(&self, other: &SessionSettings) -> bool {
        match (&self.0, &other.0) {
            (None, None) => true,
            (Some(one), Some(other)) => Arc::ptr_eq(one, other) || one == other,
            _ => false,
        }
    }
}

const NAME: &[u8] = b"application_name";

/// Whether this is a custom variable, which `pg_settings` does not list.
pub fn is_custom(name: &[u8]) -> bool {
    name.contains(&b'.')
}

impl SessionSettings {
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub fn intern(&mut self) {
        if let Some(all) = &mut self.0 {
            SETTINGS.with_borrow_mut(|interner| interner.intern(all));
        }
    }

    pub fn get(&self, name: &[u8]) -> Option<&[u8]> {
        self.0.as_ref()?.get(name).map(|value| &**value)
    }

    pub fn set(&mut self, name: &[u8], value: &[u8]) {
        if self.get(name) == Some(value) {
            return;
        }
        let all = Arc::make_mut(self.0.get_or_insert_default());
        all.insert(name.to_ascii_lowercase().into(), value.into());
    }

    pub fn remove(&mut self, name: &[u8]) {
        self.retain(|known, _| known != name);
    }

    pub fn retain(&mut self, keep: impl Fn(&[u8], &[u8]) -> bool) {
        let Some(all) = &mut self.0 else { return };
        if all.iter().all(|(name, value)| keep(name, value)) {
            return;
        }
        let left = Arc::make_mut(all);
        left.retain(|name, value| keep(name, value));
        if left.is_empty() {
            self.0 = None;
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.0.iter().flat_map(|all| all.iter()).map(|(name, value)| (&**name, &**value))
    }

    /// `application_name`
    pub fn name(&self) -> &[u8] {
        self.get(NAME).unwrap_or_default()
    }

    /// The settings without `application_name`.
    pub fn nameless(&self) -> SessionSettings {
        let mut others = self.clone();
        others.remove(NAME);
        others
    }

    /// Custom variables that `there` has and `self` lacks.
    pub fn foreign_to<'a>(&self, there: &'a SessionSettings) -> impl Iterator<Item = &'a [u8]> {
        there.iter().map(|(name, _)| name).filter(|name| is_custom(name) && self.get(name).is_none())
    }

    /// Whether only `application_name` differs, which does not affect statements.
    pub fn differ_in_name_only(&self, there: &SessionSettings) -> bool {
        let others = |all: &SessionSettings| all.iter().filter(|(name, _)| *name != NAME).count();
        others(self) == others(there)
            && self.iter().all(|(name, value)| name == NAME || there.get(name) == Some(value))
    }

    /// The changes that turn `there` into `self`. None: `there` has an extra custom variable, which cannot be
    /// removed.
    pub fn missing_at(&self, there: &SessionSettings) -> Option<SettingsDiff> {
        if self.foreign_to(there).next().is_some() {
            return None;
        }
        // The role may forbid later settings, and `RESET ALL` does not reset it.
        let resets = there.iter().any(|(name, _)| self.get(name).is_none());
        let set = self
            .iter()
            .filter(|(name, value)| resets || there.get(name) != Some(value))
            .map(|(name, value)| (name.into(), value.into()))
            .collect();
        Some(SettingsDiff { resets, set })
    }
}

/// Parameters of a startup packet that a running server cannot be given, or that act when it starts.
const STARTUP_ONLY: [&str; 11] = [
    "replication",
    // RESET ROLE returns to the startup role and SET ROLE NONE does not. A pooled backend cannot distinguish
    // them.
    "role",
    "synchronous_commit",
    "ignore_system_indexes",
    "jit_debugging_support",
    "jit_profiling_support",
    "local_preload_libraries",
    "log_connections",
    "log_disconnections",
    "post_auth_delay",
    "session_preload_libraries",
];

/// Splits startup parameters into those a backend needs at its start and those that can be set later.
pub fn of_startup(parameters: &[(String, String)]) -> (Vec<(String, String)>, SessionSettings) {
    let (mut fixed, mut settings) = (Vec::new(), SessionSettings::default());
    for (name, value) in parameters {
        let options = name.eq_ignore_ascii_case("options").then(|| options(value));
        match options {
            Some(Some(all)) if all.iter().all(|(name, _)| is_settable(name)) => {
                all.iter().for_each(|(name, value)| settings.set(name.as_bytes(), value.as_bytes()));
            }
            None if is_settable(name) => settings.set(name.as_bytes(), value.as_bytes()),
            _ => fixed.push((name.clone(), value.clone())),
        }
    }
    (fixed, settings)
}

fn is_settable(name: &str) -> bool {
    !STARTUP_ONLY.iter().any(|fixed| name.eq_ignore_ascii_case(fixed))
}

/// Settings within `options`: `-c name=value`, `-cname=value` and `--name=value`. None: there is something else in it.
fn options(text: &str) -> Option<Vec<(String, String)>> {
    let mut words = vec![String::new()];
    let mut letters = text.chars();
    while let Some(letter) = letters.next() {
        // Not empty: it begins with one word.
        let word = words.last_mut()?;
        match letter {
            '\\' => word.extend(letters.next()),
            letter if letter.is_ascii_whitespace() => words.push(String::new()),
            letter => word.push(letter),
        }
    }
    let mut words = words.into_iter().filter(|word| !word.is_empty());
    let mut all = Vec::new();
    while let Some(word) = words.next() {
        let setting = match word.strip_prefix("--").or_else(|| word.strip_prefix("-c")) {
            Some("") => words.next()?,
            Some(setting) => setting.to_owned(),
            None => return None,
        };
        let (name, value) = setting.split_once('=')?;
        all.push((name.replace('-', "_"), value.to_owned()));
    }
    Some(all)
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SettingsDiff {
    /// Reset all settings first.
    pub resets: bool,
    pub set: Vec<(Text, Text)>,
}

impl SettingsDiff {
    pub fn is_nothing(&self) -> bool {
        !self.resets && self.set.is_empty()
    }
}

/// Settings that fix the meaning of literals when a statement is prepared. All are reported by
/// ParameterStatus.
const STYLE: [&[u8]; 5] =
    [b"client_encoding", b"DateStyle", b"IntervalStyle", b"TimeZone", b"standard_conforming_strings"];

/// The values of those settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ReadingStyle(Option<Arc<[Box<[u8]>; STYLE.len()]>>);

impl ReadingStyle {
    pub const fn unknown() -> ReadingStyle {
        ReadingStyle(None)
    }

    pub fn of(params: &Params) -> ReadingStyle {
        let value = |name: &[u8]| params.get(name).unwrap_or_default().into();
        let mut values = Arc::new(STYLE.map(value));
        STYLES.with_borrow_mut(|interner| interner.intern(&mut values));
        ReadingStyle(Some(values))
    }

    /// `standard_conforming_strings`
    pub fn has_standard_strings(&self) -> bool {
        self.0.as_ref().is_some_and(|values| *values[4] != *b"off")
    }

    /// Whether this parameter is part of the style.
    pub fn has(name: &[u8]) -> bool {
        STYLE.iter().any(|known| known.eq_ignore_ascii_case(name))
    }

    /// Whether the text means the same in every style.
    pub fn is_without_effect_on(text: &[u8]) -> bool {
        !text.iter().any(|b| matches!(b, b'\'' | b'$') || *b >= 0x80)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&'static [u8], &[u8])> {
        let values = self.0.iter().flat_map(|values| values.iter().map(|value| &**value));
        STYLE.into_iter().zip(values)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(all: &[(&str, &str)]) -> SessionSettings {
        let mut made = SessionSettings::default();
        all.iter().for_each(|(name, value)| made.set(name.as_bytes(), value.as_bytes()));
        made
    }

    #[test]
    fn equal_settings_are_equal_however_they_were_made() {
        let mut one = settings(&[("a", "1"), ("b", "2")]);
        assert_ne!(one, settings(&[("a", "1")]));
        one.remove(b"b");
        assert_eq!(one, settings(&[("A", "1")]));
        one.remove(b"a");
        assert!(one.is_empty() && one == SessionSettings::default());
    }

    #[test]
    fn startup_parameters_are_settings_where_they_can_be() {
        let of = |all: &[(&str, &str)]| {
            let all: Vec<_> =
                all.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
            of_startup(&all)
        };
        let (fixed, made) = of(&[
            ("application_name", "x"),
            ("options", "-c search_path=a\\ b,c --statement-timeout=5s -cwork_mem=1MB"),
            ("log_connections", "on"),
        ]);
        assert_eq!(fixed, [("log_connections".to_owned(), "on".to_owned())]);
        let expected = [
            ("application_name", "x"),
            ("search_path", "a b,c"),
            ("statement_timeout", "5s"),
            ("work_mem", "1MB"),
        ];
        assert_eq!(made, settings(&expected));
        for other in ["-E", "-c", "-c name", "-c post_auth_delay=1", "x"] {
            assert_eq!(of(&[("options", other)]).0.len(), 1, "{other}");
        }
    }

    #[test]
    fn a_difference_in_application_name_alone_is_recognised() {
        let named = |name: &str, zone: &str| settings(&[("application_name", name), ("timezone", zone)]);
        assert!(named("a", "UTC").differ_in_name_only(&named("b", "UTC")));
        assert!(named("a", "UTC").differ_in_name_only(&settings(&[("timezone", "UTC")])));
        assert!(!named("a", "UTC").differ_in_name_only(&named("a", "CET")));
        assert!(settings(&[("timezone", "UTC")]).differ_in_name_only(&named("b", "UTC")), "it is taken back");
    }

    #[test]
    fn a_server_gets_what_it_lacks() {
        let wanted = settings(&[("timezone", "UTC"), ("app.tenant", "7")]);
        let missing = |there: &[(&str, &str)]| wanted.missing_at(&settings(there));
        assert_eq!(missing(&[("timezone", "UTC"), ("app.tenant", "7")]), Some(SettingsDiff::default()));
        let set = |all: &[(&str, &str)]| {
            all.iter().map(|(n, v)| (n.as_bytes().into(), v.as_bytes().into())).collect::<Vec<_>>()
        };
        let some = missing(&[("timezone", "UTC"), ("app.tenant", "8")]);
        assert_eq!(some, Some(SettingsDiff { resets: false, set: set(&[("app.tenant", "7")]) }));
        let other = missing(&[("datestyle", "SQL")]);
        let all = set(&[("app.tenant", "7"), ("timezone", "UTC")]);
        assert_eq!(other, Some(SettingsDiff { resets: true, set: all }));
        assert_eq!(missing(&[("app.other", "")]), None, "it would be seen there");
    }
}
