//! The statements that give an instance the roles that are wanted. Pure.

use super::held::{HeldRole, HeldRoles, SETTING};
use quorate_model::roles::{MEMBER_OF, RoleFields};
use quorate_proxy::sql::quote::{identifier, literal};
use std::collections::BTreeMap;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WantedRole {
    /// At the server.
    pub id: Option<u64>,
    /// Of the role that the instance has for it.
    pub oid: Option<u32>,
    pub name: String,
    /// `None`: it is to be dropped.
    pub fields: Option<RoleFields>,
}

/// Not `Debug`: it may hold a verifier.
pub struct RoleStep {
    pub kind: StepKind,
    pub role: String,
    /// Of a membership.
    pub group: Option<String>,
    pub sql: String,
    /// For when PostgreSQL refuses `sql`. Only of a grant does it do as well.
    pub instead: Option<String>,
}

/// In the order in which they run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StepKind {
    Drop,
    /// Frees a name that another role gets.
    Vacate,
    Rename,
    Create,
    Alter,
    Revoke,
    Grant,
}

impl HeldRoles {
    pub fn steps_to(&self, wanted: &[WantedRole]) -> Vec<RoleStep> {
        // Each role that a tenant may be a member of afterwards, with its name now.
        let mut names = BTreeMap::from_iter(
            self.all.iter().filter(|role| !role.is_foreign || role.is_offered()).map(|r| (&r.name, &r.name)),
        );
        let held_of = |role: &WantedRole| role.oid.and_then(|oid| self.with_oid(oid));
        for held in wanted.iter().filter_map(held_of) {
            names.remove(&held.name);
        }
        for role in wanted.iter().filter(|role| role.fields.is_some()) {
            names.insert(&role.name, held_of(role).map_or(&role.name, |held| &held.name));
        }
        let (mut steps, nothing) = (Vec::new(), HeldRole::default());
        for role in wanted {
            let held = held_of(role);
            let name = identifier(&role.name);
            let mut add = |kind, group: Option<&str>, sql: String, instead: Option<String>| {
                steps.push(RoleStep {
                    kind,
                    role: role.name.clone(),
                    group: group.map(str::to_owned),
                    sql,
                    instead,
                });
            };
            let former = held.map(|held| identifier(&held.name));
            // For a role that must stay under a name that it no longer has at the server.
            let may_log_in = held.is_some_and(|held| held.fields.get("login") == "true");
            let lock_out =
                |former: &str| may_log_in.then(|| format!("ALTER ROLE {former} NOLOGIN PASSWORD NULL"));
            let fields = match (&role.fields, former) {
                (None, None) => continue,
                (None, Some(former)) => {
                    add(StepKind::Drop, None, format!("DROP ROLE {former}"), lock_out(&former));
                    continue;
                }
                (Some(fields), None) => {
                    let admin = identifier(&self.admin);
                    let manage =
                        format!("; GRANT {name} TO {admin} WITH ADMIN TRUE, INHERIT FALSE, SET FALSE");
                    add(
                        StepKind::Create,
                        None,
                        format!("CREATE ROLE {name}{}", if self.has_grantors { &manage } else { "" }),
                        None,
                    );
                    fields
                }
                (Some(fields), Some(mut former)) => {
                    if former != name {
                        if let Some(held) = held.filter(|held| names.contains_key(&held.name)) {
                            let aside = format!("\"quorate renames {}\"", held.oid);
                            add(
                                StepKind::Vacate,
                                None,
                                format!("ALTER ROLE {former} RENAME TO {aside}"),
                                None,
                            );
                            former = aside;
                        }
                        add(
                            StepKind::Rename,
                            None,
                            format!("ALTER ROLE {former} RENAME TO {name}"),
                            lock_out(&former),
                        );
                    }
                    fields
                }
            };
            let held = held.unwrap_or(&nothing);
            for (field, value) in &fields.0 {
                let Some(group) = field.strip_prefix(MEMBER_OF) else {
                    let sql =
                        (held.fields.get(field) != value).then(|| self.alteration(&role.name, field, value));
                    sql.flatten().into_iter().for_each(|sql| add(StepKind::Alter, None, sql, None));
                    continue;
                };
                let Some(group_now) = names.get(&group.to_owned()) else { continue };
                let has = held.fields.get(&format!("{MEMBER_OF}{group_now}"));
                // Release 15 knows no member that can neither use the role nor become it.
                let value = if !self.has_grantors && value.contains("nx") { "" } else { value };
                if self.is_alike(has, value) {
                    continue;
                }
                let of = Some(group);
                let group = identifier(group);
                for (_, grantor) in held.grants.iter().filter(|(role, _)| role == *group_now) {
                    let by = if self.has_grantors {
                        format!(" GRANTED BY {}", identifier(grantor))
                    } else {
                        String::new()
                    };
                    add(StepKind::Revoke, of, format!("REVOKE {group} FROM {name}{by} CASCADE"), None);
                }
                if !value.is_empty() {
                    let grant = format!("GRANT {group} TO {name} {}", self.options(value));
                    // Only the grantor can revoke it.
                    let by_admin = format!("{grant} GRANTED BY {}", identifier(&self.admin));
                    add(StepKind::Grant, of, by_admin, Some(grant));
                }
            }
        }
        steps.sort_by_key(|step| step.kind);
        steps
    }

    /// Compares memberships in the options that both their PostgreSQL majors know.
    fn is_alike(&self, has: &str, wanted: &str) -> bool {
        let letters = if self.has_grantors && wanted.contains(['i', 'n']) { "maix" } else { "ma" };
        letters.chars().all(|letter| has.contains(letter) == wanted.contains(letter))
    }

    fn options(&self, letters: &str) -> String {
        let is_admin = letters.contains('a');
        if !self.has_grantors {
            return if is_admin { "WITH ADMIN OPTION" } else { "" }.to_owned();
        }
        let inherits = letters.contains(['i', 'n']).then(|| format!(", INHERIT {}", letters.contains('i')));
        format!("WITH ADMIN {is_admin}, SET {}{}", !letters.contains('x'), inherits.unwrap_or_default())
    }

    /// `None` for a field that this instance cannot have.
    fn alteration(&self, role: &str, field: &str, value: &str) -> Option<String> {
        let name = identifier(role);
        let role = literal(role);
        let text = if value.is_empty() { "NULL".to_owned() } else { literal(value) };
        let no = if value == "true" { "" } else { "NO" };
        Some(match field {
            "login" | "inherit" | "createdb" | "bypassrls" | "replication" => {
                format!("ALTER ROLE {name} {no}{field}")
            }
            "createrole" if self.has_grantors => format!("ALTER ROLE {name} {no}{field}"),
            "limit" => format!("ALTER ROLE {name} CONNECTION LIMIT {}", value.parse::<i32>().ok()?),
            "password" => format!("ALTER ROLE {name} PASSWORD {text}"),
            "comment" => format!("COMMENT ON ROLE {name} IS {text}"),
            // No statement takes it back to NULL.
            "until" => format!("UPDATE pg_authid SET rolvaliduntil = {text} WHERE rolname = {role}"),
            // The catalog's text is not what a statement takes: a list would be quoted as one value.
            _ => {
                let setting = literal(field.strip_prefix(SETTING)?);
                format!(
                    "WITH me AS (SELECT oid FROM pg_authid WHERE rolname = {role}), former AS ( \
                        DELETE FROM pg_db_role_setting WHERE (setdatabase, setrole) = (0, (TABLE me)) RETURNING setconfig) \
                     INSERT INTO pg_db_role_setting SELECT 0, (TABLE me), array_agg(setting) FROM ( \
                        SELECT setting FROM former, unnest(setconfig) setting WHERE split_part(setting, '=', 1) <> {setting} \
                        UNION ALL SELECT {setting} || {text}::text) settings WHERE setting IS NOT NULL HAVING count(*) > 0"
                )
            }
        })
    }
}
