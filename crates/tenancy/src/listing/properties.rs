//! What a statement can change of a database, and the statements that make such a change. Pure.

use quorate_proxy::sql::quote::{identifier, literal, setting_value};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Roles are given by name or by oid. The empty name and the oid 0 are PUBLIC.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Properties {
    /// The letters of an `aclitem`.
    grants: BTreeMap<String, String>,
    /// Each is `name=value`.
    settings: BTreeMap<String, Vec<String>>,
    comment: Option<String>,
}

/// A row of `pg_database`, with the oids of roles.
#[derive(Default, PartialEq, Eq, Deserialize)]
pub struct RowState {
    pub name: String,
    owner: String,
    limit: i32,
    is_template: bool,
    allows: bool,
    properties: Properties,
}

impl Properties {
    /// With each role as `others` gives it. What belongs to a role that is not among them is left out.
    pub fn with_roles(self, others: &BTreeMap<String, String>) -> Properties {
        fn rekey<T>(all: BTreeMap<String, T>, others: &BTreeMap<String, String>) -> BTreeMap<String, T> {
            all.into_iter().filter_map(|(role, value)| Some((others.get(&role)?.clone(), value))).collect()
        }
        Properties { grants: rekey(self.grants, others), settings: rekey(self.settings, others), ..self }
    }

    /// Gives up the least useful one. False if none is left.
    pub fn shrink(&mut self) -> bool {
        self.comment.take().is_some()
            || self.settings.pop_last().is_some()
            || self.grants.pop_last().is_some()
    }

    /// `None` if the role lacks the privilege, else whether it may grant it.
    fn privilege(&self, role: &str, letter: char) -> Option<bool> {
        Some(self.grants.get(role)?.split_once(letter)?.1.starts_with('*'))
    }

    fn settings_of(&self, role: &str) -> BTreeMap<&str, &str> {
        self.settings.get(role).into_iter().flatten().filter_map(|setting| setting.split_once('=')).collect()
    }
}

impl RowState {
    /// The statements that do to the database what was done to its row. `names`: of the roles that still exist.
    pub fn changes_since(&self, before: &RowState, names: &BTreeMap<String, String>) -> Vec<String> {
        let (database, mut all) = (identifier(&before.name), Vec::new());
        let [was, is] = [before, self].map(|state| state.properties.clone().with_roles(names));
        // PostgreSQL itself moves a former owner's privileges.
        let owners =
            [before, self].map(|state| names.get(&state.owner).filter(|_| self.owner != before.owner));
        for role in BTreeSet::from_iter(was.grants.keys().chain(is.grants.keys())) {
            let grantee = if role.is_empty() { "PUBLIC".to_owned() } else { identifier(role) };
            for (letter, privilege) in [('C', "CREATE"), ('c', "CONNECT"), ('T', "TEMPORARY")] {
                let what = format!("{privilege} ON DATABASE {database}");
                all.push(match (was.privilege(role, letter), is.privilege(role, letter)) {
                    (was, is) if was == is || owners.contains(&Some(role)) => continue,
                    (_, None) => format!("REVOKE {what} FROM {grantee} CASCADE"),
                    (_, Some(true)) => format!("GRANT {what} TO {grantee} WITH GRANT OPTION"),
                    (None, Some(false)) => format!("GRANT {what} TO {grantee}"),
                    (Some(_), Some(false)) => {
                        format!("REVOKE GRANT OPTION FOR {what} FROM {grantee} CASCADE")
                    }
                });
            }
        }
        let alter = format!("ALTER DATABASE {database}");
        for role in BTreeSet::from_iter(was.settings.keys().chain(is.settings.keys())) {
            let of_role = format!("ALTER ROLE {} IN DATABASE {database}", identifier(role));
            let (alter, was, is) = (
                if role.is_empty() { &alter } else { &of_role },
                was.settings_of(role),
                is.settings_of(role),
            );
            for name in BTreeSet::from_iter(was.keys().chain(is.keys()))
                .into_iter()
                .filter(|name| was.get(*name) != is.get(*name))
            {
                all.push(match is.get(name) {
                    Some(value) => {
                        format!("{alter} SET {} TO {}", identifier(name), setting_value(name, value))
                    }
                    None => format!("{alter} RESET {}", identifier(name)),
                });
            }
        }
        let comment = is.comment.as_deref().map_or("NULL".to_owned(), literal);
        let others = [
            (was.comment != is.comment, format!("COMMENT ON DATABASE {database} IS {comment}")),
            (self.limit != before.limit, format!("{alter} CONNECTION LIMIT {}", self.limit)),
            (self.is_template != before.is_template, format!("{alter} IS_TEMPLATE {}", self.is_template)),
            (self.allows != before.allows, format!("{alter} ALLOW_CONNECTIONS {}", self.allows)),
            (
                owners[1].is_some(),
                format!("{alter} OWNER TO {}", identifier(owners[1].map_or("", String::as_str))),
            ),
            (self.name != before.name, format!("{alter} RENAME TO {}", identifier(&self.name))),
        ];
        all.extend(others.into_iter().filter_map(|(is_changed, statement)| is_changed.then_some(statement)));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_was_changed_is_passed_on_and_a_dropped_role_is_no_change() {
        let state = |grants: &[(&str, &str)], settings: &[(&str, &str)]| {
            let grants =
                grants.iter().map(|(role, letters)| ((*role).to_owned(), (*letters).to_owned())).collect();
            let settings =
                settings.iter().map(|(role, one)| ((*role).to_owned(), vec![(*one).to_owned()])).collect();
            RowState {
                name: "app".to_owned(),
                properties: Properties { grants, settings, comment: None },
                ..RowState::default()
            }
        };
        let names = [("0", ""), ("7", "max")].map(|(oid, name)| (oid.to_owned(), name.to_owned())).into();
        let before = state(&[("0", "Tc"), ("7", "c*"), ("8", "c")], &[("8", "work_mem=1MB"), ("0", "a.b=c")]);
        let after = state(&[("0", "T"), ("7", "Cc")], &[("7", "search_path=\"A, b\", c")]);
        assert!(before.changes_since(&before, &names).is_empty());
        assert_eq!(
            after.changes_since(&before, &names),
            [
                r#"REVOKE CONNECT ON DATABASE "app" FROM PUBLIC CASCADE"#,
                r#"GRANT CREATE ON DATABASE "app" TO "max""#,
                r#"REVOKE GRANT OPTION FOR CONNECT ON DATABASE "app" FROM "max" CASCADE"#,
                r#"ALTER DATABASE "app" RESET "a.b""#,
                r#"ALTER ROLE "max" IN DATABASE "app" SET "search_path" TO E'A, b', E'c'"#,
            ]
        );
    }
}
