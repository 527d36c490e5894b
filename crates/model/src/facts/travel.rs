//! Which of a database's facts go along when its data gets another record, place or region.
//!
//! `apply` reads the columns for an undrop, an upgrade and a region. Changing one changes how old log entries replay.

use super::Facts;

/// A way in which a database, or a copy of it, comes to be opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TravelPath {
    Restore,
    Template,
    Drill,
    Undrop,
    /// At the cutover, from the original to the database that replaces it.
    Upgrade,
    /// From the owner to the copies in the other region.
    Region,
}

/// A name, or a prefix and `*`, with a value for each [`TravelPath`]. The first rule that matches counts.
type Rule = (&'static str, [bool; 6]);

const Y: bool = true;
const N: bool = false;
/// For a fact about one record and its replicas.
const STAYS: [bool; 6] = [N, N, N, Y, N, N];
const COPIED: [bool; 6] = [N, N, N, Y, N, Y];

/// What an operator has set. Columns: restore, template, drill, undrop, upgrade, region.
#[rustfmt::skip]
const SETTINGS: &[Rule] = &[
    // An upgrade turns this on at the original.
    ("objective.logical",     [Y, N, N, Y, N, Y]),
    ("objective.*",           [Y, N, N, Y, Y, Y]),
    // Each region has its own backups.
    ("archive*",              [Y, N, N, Y, Y, N]),
    // PostgreSQL did not start with the value, which may be inherited.
    ("rolled_back.*",         [Y, Y, Y, Y, Y, Y]),
];

/// All other facts, with the same columns.
#[rustfmt::skip]
const OTHERS: &[Rule] = &[
    ("postgres.*",            [Y, Y, Y, Y, N, Y]),
    ("tenant.option.*",       [Y, Y, Y, Y, N, Y]),
    ("tenant.created",        [Y, N, N, Y, Y, Y]),
    ("tenant.operators_name", [N, N, N, Y, Y, Y]),
    ("geo.surplus",           [N, N, N, N, N, N]),
    ("tenant.helpers",         COPIED),
    ("tenant.import_source",   COPIED),
    ("tenant.listed",          COPIED),
    ("tenant.password_known",  COPIED),
    ("tenant.refuses_logins",  COPIED),
    ("tenant.size",            COPIED),
    ("damaged.*",              STAYS),
    ("geo.drill",              STAYS),
    ("geo.origin",             STAYS),
    ("geo.owner_term",         STAYS),
    ("geo.whole_until",        STAYS),
    ("import.cutover",         STAYS),
    ("import.frozen_term",     STAYS),
    ("import.frozen_until_ms", STAYS),
    ("import.like",            STAYS),
    ("import.state",           STAYS),
    ("overwritten.*",          STAYS),
    ("restore.from",           STAYS),
    ("restore.replaced",       STAYS),
    ("scrub_request",          STAYS),
    ("scrubbed",               STAYS),
    ("sleep.*",                STAYS),
    ("slots.lost",             STAYS),
    ("slots.names",            STAYS),
    ("switchover_options",     STAYS),
    ("tenant.new",             STAYS),
    ("tenant.template",        STAYS),
    ("wanted_copies",          STAYS),
];

/// For the name, or the prefix, of a database's fact. As the value of a constant, it does not compile without a rule.
pub const fn with_rule(name: &'static str) -> &'static str {
    assert!(has_rule(name), "a database's fact needs a rule in crates/model/src/facts/travel.rs");
    name
}

pub const fn has_rule(name: &str) -> bool {
    is_setting(name) || find(OTHERS, name).is_some()
}

pub const fn is_setting(name: &str) -> bool {
    find(SETTINGS, name).is_some()
}

impl TravelPath {
    pub fn carries(self, name: &str) -> bool {
        // A region with a later release may send facts that this one does not know.
        let unknown = if name.starts_with("tenant.") { COPIED } else { STAYS };
        find(SETTINGS, name).or(find(OTHERS, name)).unwrap_or(unknown)[self as usize]
    }

    pub fn carried(self, facts: Option<&Facts>) -> Facts {
        let carried = facts.into_iter().flatten().filter(|(name, _)| self.carries(name));
        carried.map(|(name, value)| (name.clone(), value.clone())).collect()
    }
}

const fn find(mut rules: &[Rule], name: &str) -> Option<[bool; 6]> {
    while let [(pattern, paths), rest @ ..] = rules {
        if is_match(pattern.as_bytes(), name.as_bytes()) {
            return Some(*paths);
        }
        rules = rest;
    }
    None
}

const fn is_match(mut pattern: &[u8], mut name: &[u8]) -> bool {
    loop {
        match (pattern, name) {
            ([b'*'], _) | ([], []) => return true,
            ([wanted, pattern_rest @ ..], [found, name_rest @ ..]) if *wanted == *found => {
                (pattern, name) = (pattern_rest, name_rest);
            }
            _ => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backups::settings::ArchiveSetting;

    #[test]
    #[should_panic(expected = "needs a rule")]
    fn a_name_without_a_rule_is_refused() {
        with_rule("tenant.sized");
    }

    #[test]
    fn the_settings_of_backups_have_a_rule() {
        assert!(ArchiveSetting::ALL.iter().all(|setting| is_setting(setting.name())));
    }

    #[test]
    fn stored_log_entries_carry_the_same_facts_as_in_release_0_9() {
        let known = SETTINGS.iter().chain(OTHERS).map(|(pattern, _)| pattern.trim_end_matches('*'));
        // `apply` leaves rollbacks out until all nodes run 0.10.
        for name in known.filter(|name| *name != "rolled_back.").chain(["tenant.later", "later"]) {
            let has_prefix =
                ["postgres.", "tenant.", "objective."].iter().any(|prefix| name.starts_with(prefix));
            let was_copied = has_prefix && !["tenant.new", "tenant.template"].contains(&name);
            assert_eq!(TravelPath::Region.carries(name), was_copied, "{name}");
            assert_eq!(TravelPath::Undrop.carries(name), name != "geo.surplus", "{name}");
        }
    }
}
