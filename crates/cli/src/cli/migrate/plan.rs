//! Decides what of a source is imported, and finds what stands in the way or will be dropped.

use super::contents::{ObjectId, Omission};
use super::extension_tables;
use super::findings::FindingKind::{Dropped, Note, Obstacle};
use super::findings::{FindingSubject, ImportFindings, some_of};
use super::options::ImportChoices;
use super::survey::{SourceDatabase, SourceDefault, SourceMembership, SourceRole, SourceServer};
use super::target::TargetFacts;
use quorate_model::slots::is_of_import;
use quorate_model::tenants::extensions::what_it_opens;
use quorate_model::tenants::rights::{OFFERED_ROLES, OFFERED_SETTINGS};
use quorate_model::{check_database_name, needs};
use std::collections::{BTreeMap, BTreeSet};

/// Every server has it, so it is filled and not created.
pub const MAINTENANCE: &str = "postgres";
const SCRAM: &str = "SCRAM-SHA-256$";

#[derive(Default)]
pub struct ImportPlan {
    pub admin: String,
    /// Their passwords are SCRAM hashes or plain text.
    pub roles: Vec<SourceRole>,
    pub memberships: Vec<SourceMembership>,
    /// Of roles, in all databases.
    pub defaults: Vec<SourceDefault>,
    /// The restricted ones that the server is to be allowed.
    pub extensions: BTreeSet<String>,
    pub databases: Vec<PlannedDatabase>,
    pub findings: ImportFindings,
}

pub struct PlannedDatabase {
    /// At the target.
    pub name: String,
    pub source: SourceDatabase,
    pub unsupported: BTreeSet<ObjectId>,
    /// The extensions whose tables the user has agreed to lose.
    pub skipped_extensions: Vec<String>,
    pub has_own_locale: bool,
}

struct Planner<'a> {
    target: &'a TargetFacts,
    choices: &'a ImportChoices,
    plan: ImportPlan,
}

/// `passwords`: those that the user has given, by role.
pub fn plan(
    source: SourceServer,
    target: &TargetFacts,
    choices: &ImportChoices,
    passwords: &BTreeMap<String, String>,
) -> ImportPlan {
    let admin =
        target.admin.clone().or(choices.admin_login.clone()).unwrap_or(format!("{}_admin", target.name));
    let mut planner = Planner { target, choices, plan: ImportPlan { admin, ..ImportPlan::default() } };
    planner.server(&source, passwords);
    for role in source.roles.into_iter().filter(|role| !is_daemons(&role.name)) {
        let given = passwords.get(&role.name);
        planner.role(role, given, source.shows_passwords);
    }
    source.memberships.into_iter().for_each(|one| planner.membership(one));
    let (of_roles, of_all): (Vec<_>, _) = source.defaults.into_iter().partition(|one| one.role.is_some());
    planner.plan.defaults = planner.defaults(of_roles, &FindingSubject::AllDatabases);
    let of_all = planner.defaults(of_all, &FindingSubject::AllDatabases);
    for database in
        source.databases.into_iter().filter(|one| !choices.exclude.contains(&one.name) && !one.has_moved)
    {
        planner.database(database, &of_all);
    }
    planner.budget();
    planner.plan
}

/// At a source that is Quorate, or of an online import.
fn is_daemons(role: &str) -> bool {
    ["quorate", "quorate_rewind", "quorate roles"].contains(&role) || is_of_import(role)
}

impl Planner<'_> {
    fn server(&mut self, source: &SourceServer, passwords: &BTreeMap<String, String>) {
        let (findings, major) = (&mut self.plan.findings, self.target.number("major"));
        if source.major > major {
            let text = format!("it is PostgreSQL {}, and new databases get {major}", source.major);
            findings.add(
                Obstacle,
                &FindingSubject::Source,
                text,
                format!("install PostgreSQL {} or later on all nodes", source.major),
            );
        }
        if source.prepared_transactions > 0 {
            let text = format!("{} prepared transactions are open", source.prepared_transactions);
            findings.add(
                Obstacle,
                &FindingSubject::Source,
                text,
                "commit them or roll them back; pg_prepared_xacts lists them",
            );
        }
        for name in &source.granted_parameters {
            let remedy = "the admin login can grant SET on some parameters, and an operator sets the others";
            findings.add(
                Dropped,
                &FindingSubject::Source,
                format!("the privileges on the parameter {name}"),
                remedy,
            );
        }
        let manages_all =
            |role: &&SourceRole| role.creates_roles && !role.is_superuser && source.major < 16 && major >= 16;
        for role in source.roles.iter().filter(manages_all) {
            let remedy = "grant it each role that it must manage WITH ADMIN OPTION";
            findings.add(
                Dropped,
                &FindingSubject::Role(role.name.clone()),
                "its power over the roles that exist",
                remedy,
            );
        }
        if !source.configuration.is_empty() {
            let text =
                format!("postgresql.conf is not copied, which has {}", source.configuration.join("; "));
            let remedy = format!(
                "an operator sets what the applications need: ALTER SERVER {} SET …",
                self.target.name
            );
            findings.add(Note, &FindingSubject::Source, text, remedy);
        }
        for name in self.choices.exclude.iter().chain(self.choices.rename.iter().map(|(old, _)| old)) {
            if !source.databases.iter().any(|database| database.name == *name) {
                findings.add(
                    Obstacle,
                    &FindingSubject::Database(name.to_owned()),
                    "the source has none",
                    "correct --exclude or --rename",
                );
            }
        }
        for name in passwords.keys().filter(|name| !source.roles.iter().any(|role| role.name == **name)) {
            findings.add(
                Obstacle,
                &FindingSubject::Role(name.to_owned()),
                "the source has none",
                "correct the file of --passwords",
            );
        }
    }

    fn role(&mut self, mut role: SourceRole, given: Option<&String>, shows_passwords: bool) {
        let findings = &mut self.plan.findings;
        let subject = FindingSubject::Role(role.name.clone());
        if role.name == self.plan.admin {
            let text = "its password, attributes, memberships and settings, since it is the admin login";
            findings.add(Dropped, &subject, text, "import into a server with another admin login");
            return;
        }
        let loses_roles = role.creates_roles && self.target.number("major") < 16;
        role.creates_roles &= !loses_roles;
        let lost = [(role.is_superuser, "SUPERUSER"), (loses_roles, "CREATEROLE")];
        let lost = Vec::from_iter(lost.into_iter().filter_map(|(is_lost, word)| is_lost.then_some(word)));
        if !lost.is_empty() {
            let remedy = format!("administer as {}, and grant applications what they need", self.plan.admin);
            findings.add(Dropped, &subject, lost.join(", "), remedy);
        }
        if role.name == "postgres" && std::mem::take(&mut role.logs_in) {
            let remedy =
                "CREATE ROLE app LOGIN PASSWORD '…' IN ROLE postgres gives another login its objects";
            findings.add(Dropped, &subject, "LOGIN, since the name is reserved", remedy);
        }
        let is_md5 = role.password.as_ref().is_some_and(|hash| !hash.starts_with(SCRAM));
        role.password = match given {
            Some(given) if given.starts_with(SCRAM) => Some(given.clone()),
            _ => role.password.filter(|_| !is_md5 && given.is_none()).or(given.cloned()),
        };
        if role.logs_in && role.password.is_none() {
            let (kind, text) = match () {
                () if is_md5 => (Dropped, "its password, an MD5 hash"),
                () if !shows_passwords => {
                    (Dropped, "its password, which the source does not show to this login")
                }
                () => (Note, "it has no password, and needs one or a certificate to log in"),
            };
            findings.add(
                kind,
                &subject,
                text,
                "give it in --passwords FILE, or later with ALTER ROLE … PASSWORD",
            );
        }
        self.plan.roles.push(role);
    }

    fn membership(&mut self, one: SourceMembership) {
        if is_daemons(&one.member) || is_daemons(&one.group) || one.member == self.plan.admin {
            return;
        }
        let is_withheld = one.group.starts_with("pg_") && !OFFERED_ROLES.contains(&one.group.as_str());
        if is_withheld || one.group == self.plan.admin {
            let text = format!("its membership in {}", one.group);
            return self.plan.findings.add(
                Dropped,
                &FindingSubject::Role(one.member.clone()),
                text,
                "grant what it needs directly",
            );
        }
        self.plan.memberships.push(one);
    }

    /// Those that the admin login can set.
    fn defaults(&mut self, mut all: Vec<SourceDefault>, place: &FindingSubject) -> Vec<SourceDefault> {
        // Quorate sets compute_query_id where pg_stat_statements is.
        all.retain(|one| !one.role.as_deref().is_some_and(is_daemons) && one.name != "compute_query_id");
        all.retain(|SourceDefault { role, name, value, context }| {
            let is_anyones = context.as_ref().map_or(name.contains('.'), |context| context == "user");
            let remedy = match name.as_str() {
                "default_tablespace" | "temp_tablespaces" => "none is needed: there are no tablespaces",
                "synchronous_commit" if value != "on" => "none is needed: every commit waits for its quorum",
                "role" if self.target.number("major") >= 16 => return true,
                "role" => "the role itself can set it, by ALTER ROLE CURRENT_USER SET role",
                _ if is_anyones || OFFERED_SETTINGS.contains(&name.as_str()) => return true,
                _ => "an operator may set it for a database, by ALTER DATABASE at the admin port",
            };
            let subject = role
                .as_ref()
                .map_or(place.clone(), |role| FindingSubject::Role(format!("{role} in {place}")));
            self.plan.findings.add(Dropped, &subject, format!("the setting {name}"), remedy);
            false
        });
        all
    }

    fn database(&mut self, mut source: SourceDatabase, of_all: &[SourceDefault]) {
        let subject = FindingSubject::Database(source.name.clone());
        let name = self.choices.name_of(&source.name).to_owned();
        let (findings, rename) =
            (&mut self.plan.findings, format!("choose a name with --rename '{}=NEW'", source.name));
        if !source.is_open {
            let remedy =
                "allow connections to it and grant this login CONNECT, or leave it out with --exclude";
            return findings.add(Obstacle, &subject, "this login cannot connect to it", remedy);
        }
        match check_database_name(&name) {
            _ if self.plan.databases.iter().any(|other| other.name == name) => {
                findings.add(Obstacle, &subject, format!("another is imported as {name}"), rename);
            }
            Err(error) if name != MAINTENANCE => findings.add(Obstacle, &subject, error.to_string(), rename),
            Err(_) if source.schema.has_objects() && !self.choices.offline => {
                findings.add(
                    Obstacle,
                    &subject,
                    "a server's own database postgres is not imported online",
                    rename,
                );
            }
            Err(_) if !source.schema.has_objects() && source.grants.is_none() => {}
            Err(_) if source.encoding != "UTF8" && source.schema.has_objects() => {
                findings.add(Obstacle, &subject, "a server's own database postgres is in UTF8", rename);
            }
            Err(_) => {
                findings.add(Note, &subject, "it gets Quorate's default locale, owner and privileges", rename)
            }
            Ok(()) if self.target.databases.contains(&name) && !self.choices.offline => {
                findings.add(
                    Obstacle,
                    &subject,
                    format!("{}.{name} exists", self.target.name),
                    format!("drop it, or {rename}"),
                );
            }
            Ok(()) if self.target.databases.contains(&name) => {
                let text = format!("{}.{name} exists, so it is only compared", self.target.name);
                findings.add(Note, &subject, text, "to have it copied, drop it first");
            }
            Ok(()) => {}
        }
        source
            .grants
            .iter_mut()
            .for_each(|all| all.retain(|grant| !grant.role.as_deref().is_some_and(is_daemons)));
        source.objects.slots.retain(|name| !is_of_import(name));
        source.defaults =
            [of_all.to_vec(), self.defaults(std::mem::take(&mut source.defaults), &subject)].concat();
        let has_own_locale = name != MAINTENANCE && self.locales(&source, &subject);
        let unsupported = self.unsupported(&source, &subject);
        self.others(&source, &subject);
        let omitted = source.objects.extensions.iter().filter(|one| unsupported.contains(&one.id));
        let mut skipped_extensions = self.choices.extension_data.skipped.clone();
        skipped_extensions.extend(omitted.map(|one| one.name.clone()));
        extension_tables::add_findings(
            &source.extension_tables,
            &skipped_extensions,
            &subject,
            &mut self.plan.findings,
        );
        self.plan.databases.push(PlannedDatabase {
            name,
            source,
            unsupported,
            skipped_extensions,
            has_own_locale,
        });
    }

    fn lacking<'a>(&self, locales: impl IntoIterator<Item = &'a String>, uses_icu: bool) -> Vec<String> {
        let is_offered = |need: String| self.target.offers("locale", need.trim_start_matches(needs::LOCALE));
        let lacking = locales.into_iter().filter(|name| !needs::of_locale(name).is_none_or(is_offered));
        let icu = (uses_icu && !self.target.offers("icu", "icu")).then(|| "ICU".to_owned());
        Vec::from_iter(BTreeSet::from_iter(lacking.cloned().chain(icu)))
    }

    /// Whether the database keeps its locale.
    fn locales(&mut self, source: &SourceDatabase, subject: &FindingSubject) -> bool {
        const INSTALL: &str = "install it on all nodes, on Debian as the package locales-all";
        let own = self.lacking([&source.collate, &source.ctype], source.provider == Some('i'));
        let text = format!("its locale {}, which the nodes lack", own.join(", "));
        match () {
            () if own.is_empty() => {}
            () if self.choices.replace_locales => self.plan.findings.add(Dropped, subject, text, INSTALL),
            () => self.plan.findings.add(
                Obstacle,
                subject,
                text,
                format!("{INSTALL}, or give --replace-locales"),
            ),
        }
        for locale in self.lacking(&source.objects.locales, source.objects.uses_icu) {
            self.plan.findings.add(
                Obstacle,
                subject,
                format!("a collation needs {locale}, which the nodes lack"),
                INSTALL,
            );
        }
        own.is_empty()
    }

    fn unsupported(&mut self, source: &SourceDatabase, subject: &FindingSubject) -> BTreeSet<ObjectId> {
        const CHANGE: &str = "change or drop it at the source";
        let findings = &mut self.plan.findings;
        let mut reasons = BTreeMap::from_iter(
            source.objects.unsupported.iter().map(|one| (one.id, (&one.why[..], CHANGE))),
        );
        for one in source.objects.extensions.iter().filter(|one| !self.target.offers("extension", &one.name))
        {
            let opens = format!("the extension {} is restricted: {}", one.name, what_it_opens(&one.name));
            if !self.target.offers("restricted extension", &one.name) {
                reasons.insert(one.id, ("is not on all nodes", "install its package on all nodes"));
            } else if self.choices.allow_extensions {
                findings.add(Note, subject, opens, "");
                self.plan.extensions.insert(one.name.clone());
            } else if self.choices.skip_unsupported {
                reasons.insert(one.id, ("is restricted", "give --allow-extensions"));
            } else {
                findings.add(
                    Obstacle,
                    subject,
                    opens,
                    "give --allow-extensions, or leave it out with --skip-unsupported",
                );
            }
        }
        let unsupported = BTreeSet::from_iter(reasons.keys().copied());
        let omissions = source.schema.omissions(&unsupported);
        let (kind, or_skip) = match self.choices.skip_unsupported {
            true => (Dropped, ""),
            false => (Obstacle, ", or leave it out with --skip-unsupported"),
        };
        for entry in &source.schema.0 {
            match (omissions.get(&entry.number), reasons.get(&entry.object)) {
                (_, Some((why, remedy))) => {
                    findings.add(
                        kind,
                        subject,
                        format!("{} {why}", entry.name()),
                        format!("{remedy}{or_skip}"),
                    );
                }
                (Some(Omission::Dependent), _) if entry.is_object() => {
                    let text = format!("{} depends on an unsupported object", entry.name());
                    findings.add(kind, subject, text, format!("{CHANGE}{or_skip}"));
                }
                (Some(Omission::ForeignPrivileges), _) => {
                    let text = format!("the privileges on {}", entry.name().trim_start_matches("ACL "));
                    findings.add(
                        Dropped,
                        subject,
                        text,
                        "only an operator can grant them, in a superuser session",
                    );
                }
                _ => {}
            }
        }
        unsupported
    }

    fn others(&mut self, source: &SourceDatabase, subject: &FindingSubject) {
        let (objects, findings) = (&source.objects, &mut self.plan.findings);
        let count = |count: u64| Vec::from_iter((count > 0).then(|| count.to_string()));
        let cron = Vec::from_iter(
            objects.extensions.iter().map(|one| one.name.clone()).filter(|name| name == "pg_cron"),
        );
        let sessions = count(if self.choices.offline { source.sessions.into() } else { 0 });
        let read = "at the source, make this login a member of the owners, or use a superuser";
        #[rustfmt::skip]
        let lists = [
            (Obstacle, &objects.unreadable, "this login cannot read {}", read),
            (Obstacle, &count(objects.unreadable_large_objects), "this login cannot read {} large objects", read),
            (Obstacle, &objects.filtered, "row security hides rows of {}", "at the source, give this login BYPASSRLS"),
            (Obstacle, &objects.untrusted_keys, "PostgreSQL 12 would run another role's functions in the partition keys of {} with this login's rights",
                "read those functions, and make this login their owner"),
            (Dropped, &objects.run_as_superuser, "the superuser's rights with which these run: {}",
                "give them another owner, or grant their owner what they use"),
            (Dropped, &objects.subscriptions, "the subscriptions {}", "none: Quorate does not subscribe"),
            (Dropped, &objects.slots, "the replication slots {}", "after the move, set logical = 'on' and have each consumer take a new snapshot"),
            (Dropped, &objects.label_providers, "the security labels of {}", "none: their provider cannot be loaded"),
            (Dropped, &objects.hidden_mappings, "any options of the user mappings {}", "set them by ALTER USER MAPPING"),
            (Dropped, &cron, "the jobs of {}", "schedule each again, in the database in which it runs"),
            (Note, &objects.tablespaces, "what is in the tablespaces {} joins the other data", ""),
            (Note, &objects.unlogged, "a failover empties the unlogged tables {}", "ALTER TABLE … SET LOGGED keeps them"),
            (Note, &objects.materialized, "the materialized views {} are refreshed, not copied", ""),
            (Note, &objects.generated, "the generated columns of {} are computed anew, and not compared",
                "compare them yourself if their functions have changed since the rows were written"),
            (Note, &sessions, "sessions are connected: {}", "stop all writers before the import"),
        ];
        for (kind, names, text, remedy) in lists.into_iter().filter(|(_, names, ..)| !names.is_empty()) {
            findings.add(kind, subject, text.replace("{}", &some_of(names)), remedy);
        }
    }

    fn budget(&mut self) {
        let names = self.plan.databases.iter().map(|one| &one.name).chain(&self.target.databases);
        let count = BTreeSet::from_iter(names.filter(|name| *name != MAINTENANCE)).len();
        let (limit, server) = (self.target.number("max_databases"), &self.target.name);
        if count > limit as usize {
            let owner =
                if self.target.admin.is_some() { format!("SERVER {server}") } else { "CLUSTER".to_owned() };
            let text = format!("it would have {count} databases, and may have {limit}");
            let remedy = format!("ALTER {owner} SET max_databases = {count}");
            self.plan.findings.add(Obstacle, &FindingSubject::Server(server.to_owned()), text, remedy);
        }
    }
}
