//! What a database needs of a node's PostgreSQL beside its major: extensions, locales and ICU. Since 0.7.

use crate::facts::travel::with_rule;
use crate::{DatabaseId, NodeId, PartitionMap};

/// The database fact with its needs, separated by commas. An extension stands there by its name.
pub const NEEDS: &str = with_rule("postgres.needs");
pub const ICU: &str = "icu:";
/// Begins the need of a locale.
pub const LOCALE: &str = "locale:";
/// The node fact with its locales, which are the same for all majors. See [`locales_fact`].
pub const LOCALES: &str = "postgres.offers.locales";
pub const OFFERS_PREFIX: &str = "postgres.offers.";

/// The node fact with what its installation of that major offers, in the form of [`NEEDS`].
pub fn offers_fact(major: u32) -> String {
    format!("{OFFERS_PREFIX}{major}")
}

/// The value of [`LOCALES`], from needs. It is short, because a node may have hundreds.
pub fn locales_fact<'a>(needs: impl IntoIterator<Item = &'a String>) -> String {
    Vec::from_iter(needs.into_iter().filter_map(|need| need.strip_prefix(LOCALE))).join(",")
}

/// The need of a locale of the C library, in any of its spellings. None for those that every system has.
pub fn of_locale(name: &str) -> Option<String> {
    let (name, modifier) = name.split_once('@').unwrap_or((name, ""));
    let (language, charset) = name.split_once('.').unwrap_or((name, ""));
    let charset = charset.replace('-', "").to_ascii_lowercase();
    // Nearly all are UTF-8, and a node lists hundreds.
    let charset = if charset == "utf8" { String::new() } else { format!(".{charset}") };
    let at = if modifier.is_empty() { "" } else { "@" };
    (!matches!(name, "C" | "POSIX")).then(|| format!("{LOCALE}{language}{charset}{at}{modifier}"))
}

pub fn describe(need: &str) -> String {
    match need.strip_prefix(LOCALE) {
        Some(locale) if locale.contains('.') => format!("the locale {}", locale.trim_end_matches('.')),
        Some(locale) => format!("the locale {locale}.UTF-8"),
        None if need == ICU => "ICU".to_owned(),
        None => format!("the extension {need}"),
    }
}

impl PartitionMap {
    /// False also if the node has not told what it offers.
    pub fn lacks(&self, node: NodeId, major: u32, need: &str) -> bool {
        let (all, need) = match need.strip_prefix(LOCALE) {
            Some(locale) => (self.node_fact(node, LOCALES), locale),
            None => (self.node_fact(node, &offers_fact(major)), need),
        };
        all.is_some_and(|all| !all.split(',').any(|one| one == need))
    }

    pub fn needs_of(&self, database: DatabaseId) -> impl Iterator<Item = &str> {
        self.database_fact(database, NEEDS).into_iter().flat_map(|all| all.split(','))
    }

    /// In words, the first thing for want of which the node cannot take a copy.
    pub fn missing_on(&self, database: DatabaseId, node: NodeId) -> Option<String> {
        if let Some(major) = self.missing_major(database, node) {
            return Some(format!("PostgreSQL {major}"));
        }
        let major = self.database_major(database)?;
        self.needs_of(database).find(|need| self.lacks(node, major, need)).map(describe)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nodes_locales_serve_all_its_majors() {
        let (mut map, node) = (PartitionMap::default(), NodeId(1));
        let [german, french] = ["de_DE.utf8", "fr_FR.utf8"].map(|name| of_locale(name).unwrap_or_default());
        assert!(!map.lacks(node, 15, &french));
        map.node_facts.insert(node, [(LOCALES.to_owned(), locales_fact([&german]))].into());
        assert!(
            map.lacks(node, 15, &french) && !map.lacks(node, 15, &german) && !map.lacks(node, 18, &german)
        );
    }

    #[test]
    fn the_spellings_of_a_locale_are_one_need() {
        assert_eq!(of_locale("de_DE.UTF-8"), of_locale("de_DE.utf8"));
        assert_ne!(of_locale("de_DE"), of_locale("de_DE.utf8"));
        assert_eq!([of_locale("C"), of_locale("POSIX")], [None, None]);
        for name in ["C.UTF-8", "de_DE", "de_DE.iso88591"] {
            assert_eq!(of_locale(name).as_deref().map(describe), Some(format!("the locale {name}")));
        }
    }
}
