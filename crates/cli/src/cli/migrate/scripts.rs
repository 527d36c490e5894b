//! The statements that make a plan's roles and databases.

use super::plan::{ImportPlan, MAINTENANCE, PlannedDatabase};
use super::session::SqlScript;
use super::survey::{SourceDefault, SourceMembership, SourceRole};
use quorate_model::tenants::DEFAULT_CTYPE;
use quorate_proxy::sql::quote::{identifier, literal, setting_value};
use std::collections::BTreeSet;

/// One transaction for the roles that do not exist yet. `hash` makes a password's verifier.
pub fn roles(plan: &ImportPlan, existing: &BTreeSet<String>, hash: impl Fn(&str) -> String) -> SqlScript {
    let new = || plan.roles.iter().filter(|role| !existing.contains(&role.name));
    let is_new = |name: &String| new().any(|role| role.name == *name);
    let mut script = SqlScript::transaction();
    for role in new() {
        script.push(create_role(role, &hash));
        if let Some(text) = &role.comment {
            script.push(format!("COMMENT ON ROLE {} IS {}", identifier(&role.name), literal(text)));
        }
    }
    for membership in plan.memberships.iter().filter(|one| is_new(&one.member) || is_new(&one.group)) {
        script.push(grant_role(membership));
    }
    for default in plan.defaults.iter().filter(|one| one.role.as_ref().is_some_and(is_new)) {
        add_default(&mut script, default, None);
    }
    script
}

fn create_role(role: &SourceRole, hash: impl Fn(&str) -> String) -> String {
    let name = identifier(&role.name);
    let words = [
        (role.logs_in, " LOGIN"),
        (!role.inherits, " NOINHERIT"),
        (role.creates_roles, " CREATEROLE"),
        (role.creates_databases, " CREATEDB"),
        (role.bypasses, " BYPASSRLS"),
        (role.replicates, " REPLICATION"),
    ];
    let mut script = format!("CREATE ROLE {name} CONNECTION LIMIT {}", role.limit);
    script.extend(words.into_iter().filter_map(|(has, word)| has.then_some(word)));
    let verifier = |word: &String| if word.starts_with("SCRAM-SHA-256$") { word.clone() } else { hash(word) };
    script.extend(role.password.iter().map(|word| format!(" PASSWORD {}", literal(&verifier(word)))));
    script.extend(role.valid_until.iter().map(|time| format!(" VALID UNTIL {}", literal(time))));
    script
}

fn grant_role(one: &SourceMembership) -> String {
    let options = match one.inherits.zip(one.sets) {
        Some((inherits, sets)) => format!(" WITH ADMIN {}, INHERIT {inherits}, SET {sets}", one.administers),
        None if one.administers => " WITH ADMIN OPTION".to_owned(),
        None => String::new(),
    };
    format!("GRANT {} TO {}{options}", identifier(&one.group), identifier(&one.member))
}

/// A setting that this version of PostgreSQL refuses is a warning.
fn add_default(script: &mut SqlScript, default: &SourceDefault, database: Option<&str>) {
    let SourceDefault { role, name, value, .. } = default;
    let parts = [role.as_deref().map(|role| ("ROLE", role)), database.map(|name| ("DATABASE", name))];
    let owner =
        Vec::from_iter(parts.iter().flatten().map(|(kind, name)| format!("{kind} {}", identifier(name))));
    let setting = Vec::from_iter(name.split('.').map(identifier)).join(".");
    let owner = owner.join(" IN ");
    let statement = format!("ALTER {owner} SET {setting} TO {}", setting_value(name, value));
    script.push_optional(statement, format!("the setting {name} of {owner} is dropped"));
}

/// The options of `CREATE DATABASE` for its encoding and locale.
pub fn creation_options(database: &PlannedDatabase) -> Vec<(&'static str, &str)> {
    let source = &database.source;
    let mut options = vec![("encoding", source.encoding.as_str())];
    if !database.has_own_locale {
        options.push(("lc_ctype", if source.encoding == "UTF8" { DEFAULT_CTYPE } else { "C" }));
        return options;
    }
    options.extend([("lc_collate", source.collate.as_str()), ("lc_ctype", &source.ctype)]);
    let (provider, option) =
        if source.provider == Some('i') { ("icu", "icu_locale") } else { ("builtin", "builtin_locale") };
    options.extend(source.locale.iter().flat_map(|locale| [("locale_provider", provider), (option, locale)]));
    options.extend(source.icu_rules.iter().map(|rules| ("icu_rules", rules.as_str())));
    options
}

pub fn create_database(database: &PlannedDatabase, name: &str) -> String {
    let (name, owner) = (identifier(name), identifier(&database.source.owner));
    let options =
        creation_options(database).into_iter().map(|(option, value)| format!(" {option} {}", literal(value)));
    format!("CREATE DATABASE {name} OWNER {owner} TEMPLATE template0{}", String::from_iter(options))
}

/// What a dump does not hold. It runs in the database, after the restore, which a limit or a setting could hinder.
pub fn properties(database: &PlannedDatabase, name: &str) -> SqlScript {
    let source = &database.source;
    let quoted = identifier(name);
    let mut script = SqlScript::default();
    for default in &source.defaults {
        add_default(&mut script, default, Some(name));
    }
    if name == MAINTENANCE {
        return script;
    }
    let limit = source.limit.max(-1);
    script
        .push(format!("ALTER DATABASE {quoted} CONNECTION LIMIT {limit} IS_TEMPLATE {}", source.is_template));
    if let Some(text) = &source.comment {
        script.push(format!("COMMENT ON DATABASE {quoted} IS {}", literal(text)));
    }
    if let Some(grants) = &source.grants {
        script.push(format!("REVOKE ALL ON DATABASE {quoted} FROM PUBLIC"));
        for grant in grants.iter().filter(|grant| grant.role.as_ref() != Some(&source.owner)) {
            let role = grant.role.as_deref().map_or("PUBLIC".to_owned(), identifier);
            let option = if grant.is_grantable { " WITH GRANT OPTION" } else { "" };
            let privilege = identifier(&grant.privilege.to_lowercase());
            script.push(format!("GRANT {privilege} ON DATABASE {quoted} TO {role}{option}"));
        }
    }
    script
}

/// PostgreSQL lets only a superuser create a function that sets a custom setting.
pub fn lend_settings(database: &PlannedDatabase, is_given: bool) -> SqlScript {
    let mut script = SqlScript::default();
    for name in &database.source.objects.custom_settings {
        script.push(format!("SELECT information_schema.quorate_lend_setting({}, {is_given})", literal(name)));
    }
    script
}
