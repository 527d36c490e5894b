//! Carries out a tenant's statements about databases, at the node where its session has entered.

use crate::audit::DatabaseAudit;
use crate::context::Tenancy;
use crate::creation::Creation;
use crate::forwarding::check_not_importing;
use crate::listing::{self, Description};
use crate::requests::{PATIENCE, TenancyRequest};
use quorate_clock::unix_ms;
use quorate_fleet::{Layout, Placement, SpecialNeeds};
use quorate_model::needs::NEEDS;
use quorate_model::tenants::{BY_TENANT, IS_NEW, REFUSED_BY_POSTGRES, SERVER_DATABASE, TEMPLATE};
use quorate_model::{
    Command, CommandResult, Database, DatabaseId, DatabaseName, Facts, OperationId, OperationState,
    PartitionMap, Server, SqlError, TenantCommand, TravelPath,
};
use quorate_proxy::SessionFilter;
use quorate_proxy::sql::quote::identifier;
use quorate_proxy::sql::server::DatabaseStatement;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::error::SqlState;

/// As long as PostgreSQL waits for the other sessions of a database.
const SESSIONS_WAIT: Duration = Duration::from_secs(5);
const SESSIONS_PAUSE: Duration = Duration::from_millis(100);
/// After each such time, the wait for an operation ends if the map has no leader.
const OPERATION_WAIT: Duration = Duration::from_secs(20 * 60);

/// One statement of one session.
pub struct StatementRun<'a> {
    pub tenancy: &'a Tenancy,
    pub server: Server,
    pub user: String,
    /// The session's, if it has one.
    pub database: Option<DatabaseId>,
    pub warnings: Vec<SqlError>,
}

fn missing(name: &str) -> SqlError {
    SqlError::unknown_database(format!("database \"{name}\" does not exist"))
}

impl StatementRun<'_> {
    pub async fn carry_out(&mut self, order: DatabaseStatement) -> Result<(), SqlError> {
        self.check_permission(&order).await?;
        let audit = DatabaseAudit::begin(self.tenancy, &self.server, &self.user, &order).await;
        let result = self.run_permitted(order).await;
        if let Some(audit) = audit {
            audit.end(result.as_ref().err()).await;
        }
        result
    }

    async fn run_permitted(&mut self, order: DatabaseStatement) -> Result<(), SqlError> {
        match order {
            DatabaseStatement::Create { name, options } => {
                if name == SERVER_DATABASE {
                    return Err(SqlError::duplicate_database(format!("database \"{name}\" already exists")));
                }
                let mut creation = Creation::of(options)?;
                // The admin login is the first owner of every database.
                creation.owner.get_or_insert(self.user.clone());
                self.user.clone_from(&self.server.admin);
                self.create(&name, creation).await?;
            }
            DatabaseStatement::Drop { name, if_exists, force } => match self.find(&name).await {
                Err(error) if if_exists && error.code == SqlError::UNKNOWN_DATABASE => {
                    self.warnings.push(SqlError::notice(format!("{}, skipping", error.message)));
                    return Ok(());
                }
                found => self.drop(&found?, force).await?,
            },
            DatabaseStatement::Rename { name, to } => {
                let database = self.find(&name).await?;
                self.until_unused(&database, "rename").await?;
                self.tenancy
                    .propose(Command::Tenant(TenantCommand::Rename { database: database.id, name: to }))
                    .await?;
                self.follow(database.id).await;
            }
            DatabaseStatement::Owner { name, to } => {
                let (database, role) = (self.find(&name).await?.id, to.unwrap_or(self.user.clone()));
                self.give_away(database, role).await?;
            }
            DatabaseStatement::AllowConnections { name, allows, rest } => {
                let database = self.find(&name).await?.id;
                if !allows && (Some(database) == self.database || name == SERVER_DATABASE) {
                    return Err(SqlError::invalid_value(format!(
                        "cannot disallow connections for database \"{name}\""
                    ))
                    .detail("It is the current one, or the one from which others are allowed again."));
                }
                // Even without an option, it fails for others than the owner.
                self.ask(database, TenancyRequest::Run { user: self.user.clone(), statement: rest }).await?;
                listing::allow_logins(self.tenancy, database, allows).await?;
                self.follow(database).await;
                // An import from here relies on it: the sessions that it then ends are the last.
                let map = self.tenancy.map();
                let source = map
                    .databases
                    .get(&database)
                    .filter(|one| !allows && map.is_logical(one) && !one.is_asleep());
                if let Some(node) = source.and_then(|one| one.primary_node()) {
                    let closed = self.tenancy.parts.sessions.until_frozen(node, database);
                    tokio::time::timeout(PATIENCE / 2, closed).await.map_err(|_| {
                        SqlError::unknown_outcome(
                            "the database's primary has not confirmed that it is closed",
                        )
                        .hint("Repeat the statement.")
                    })?;
                }
            }
            DatabaseStatement::Signal { name, query } => {
                let database = self.find(&name).await?.id;
                self.ask(database, TenancyRequest::Run { user: self.user.clone(), statement: query }).await?;
                self.warnings.push(SqlError::notice(format!(
                    "the signal has also gone to the matching sessions of database \"{name}\", whose rows are not shown"
                )));
                return Ok(());
            }
            DatabaseStatement::Within(all) => {
                let mut found = Vec::new();
                for (name, statement) in all {
                    found.push((self.find(&name).await?.id, statement));
                }
                for (database, statement) in found {
                    self.ask(database, TenancyRequest::Run { user: self.user.clone(), statement }).await?;
                    self.follow(database).await;
                }
            }
        }
        // These list the others. The rest follow by themselves.
        let of_server =
            self.tenancy.map().database_named(&self.server.name, SERVER_DATABASE).map(|found| found.id);
        for listing in BTreeSet::from_iter(of_server.into_iter().chain(self.database)) {
            self.follow(listing).await;
        }
        Ok(())
    }

    /// A role with CREATEDB may do to its own databases what the admin login may do to all, but give none away.
    async fn check_permission(&mut self, order: &DatabaseStatement) -> Result<(), SqlError> {
        let (map, user) = (self.tenancy.map(), self.user.clone());
        let role = map.tenants.roles.get(&self.server.id).and_then(|roles| roles.named(&user));
        let creates = role.is_some_and(|(_, fields)| fields.get("createdb") == "true");
        let owned = match order {
            _ if user == self.server.admin => return Ok(()),
            DatabaseStatement::Within(_)
            | DatabaseStatement::AllowConnections { .. }
            | DatabaseStatement::Signal { .. } => {
                return Ok(());
            }
            DatabaseStatement::Create { options, .. }
                if creates && options.get("owner").is_none_or(|owner| *owner == user) =>
            {
                let is_private = |name: &&String| {
                    let template = map
                        .database_named(&self.server.name, name)
                        .map(|found| Description::of(&map, found.id));
                    template
                        .is_some_and(|described| described.is_none_or(|described| !described.datistemplate))
                };
                options.get("template").filter(is_private)
            }
            DatabaseStatement::Drop { name, .. } | DatabaseStatement::Rename { name, .. } if creates => {
                Some(name)
            }
            _ => {
                return Err(SqlError::permission_denied(
                    "permission denied to create, drop, rename or give away a database",
                )
                .hint("That takes CREATEDB, and for another owner the admin login of the logical server."));
            }
        };
        let Some(name) = owned else { return Ok(()) };
        match self.find(name).await {
            Err(error) if error.code == SqlError::UNKNOWN_DATABASE => Ok(()),
            // It changes nothing, and fails for others than the owner.
            found => {
                let statement = format!("ALTER DATABASE {}", identifier(name));
                self.ask(found?.id, TenancyRequest::Run { user, statement }).await
            }
        }
    }

    /// Waits only briefly for a creation: a drop whose client has given up must not strike much later.
    async fn find(&self, name: &str) -> Result<Database, SqlError> {
        let database = timeout(2 * PATIENCE, self.find_when_settled(name)).await.unwrap_or_else(|_| {
            Err(SqlError::in_use(format!("database \"{name}\" is being created or dropped"))
                .hint("Try again later."))
        })?;
        if Some(database.id) != self.database {
            check_not_importing(&self.tenancy.map(), database.id)?;
        }
        Ok(database)
    }

    /// Waits for a creation or a drop that has begun.
    async fn find_when_settled(&self, name: &str) -> Result<Database, SqlError> {
        let mut map = self.tenancy.current_map().await?;
        let pending =
            map.database_named(&self.server.name, name).filter(|database| !database.is_in_service());
        if let Some(operation) = pending.and_then(|database| database.operation) {
            self.end_of(operation).await?;
            map = self.tenancy.map();
        }
        let found = map.database_named(&self.server.name, name).filter(|database| !database.is_dropping());
        found.cloned().ok_or_else(|| missing(name))
    }

    /// `None` if the map has forgotten it.
    async fn end_of(&self, id: OperationId) -> Result<Option<OperationState>, SqlError> {
        let mut watch = self.tenancy.parts.map.watch();
        let is_over = |map: &std::sync::Arc<PartitionMap>| {
            map.last_id >= id.0 && map.operations.get(&id).is_none_or(|operation| operation.state.is_over())
        };
        loop {
            match timeout(OPERATION_WAIT, watch.wait_for(is_over)).await {
                Ok(Ok(map)) => return Ok(map.operations.get(&id).map(|operation| operation.state.clone())),
                Ok(Err(_)) => break,
                Err(_) => {}
            }
            // A leader ends the operation unless it advances or waits in a work queue.
            if self.tenancy.parts.map.read_barrier().await.is_err() {
                break;
            }
        }
        Err(SqlError::unknown_outcome(format!("operation {id} has not ended")).hint("It may still succeed."))
    }

    /// `turn` is released once the map shows the operation.
    async fn operate(
        &self,
        command: TenantCommand,
        turn: Option<OwnedMutexGuard<()>>,
    ) -> Result<(DatabaseId, Option<OperationState>), SqlError> {
        let begun = self.tenancy.propose(Command::Tenant(command)).await?;
        drop(turn);
        match begun {
            CommandResult::Operation { id, database } => Ok((database, self.end_of(id).await?)),
            other => Err(SqlError::internal(format!("the map answered {other:?}"))),
        }
    }

    async fn ask(&mut self, database: DatabaseId, request: TenancyRequest) -> Result<(), SqlError> {
        self.warnings.extend(self.tenancy.ask(database, &request, Instant::now() + PATIENCE).await?.warnings);
        Ok(())
    }

    /// What does not happen now happens by itself.
    async fn follow(&mut self, database: DatabaseId) {
        if let Err(error) = self.ask(database, TenancyRequest::Follow).await {
            self.warnings
                .push(SqlError::warning("the change does not show everywhere yet").detail(error.message));
        }
    }

    pub async fn create(&mut self, name: &str, creation: Creation) -> Result<(), SqlError> {
        match self.find_when_settled(name).await {
            Ok(_) => return Err(SqlError::duplicate_database(format!("database \"{name}\" already exists"))),
            Err(error) if error.code != SqlError::UNKNOWN_DATABASE => return Err(error),
            Err(_) => {}
        }
        let (map, server) = (self.tenancy.map(), self.server.name.clone());
        if let Some(owner) = creation.owner.as_ref().filter(|owner| !map.server_knows(self.server.id, owner))
        {
            return Err(SqlError::unknown_object(format!("role \"{owner}\" does not exist")));
        }
        let (mut facts, mut needs, mut template) = (creation.facts(), creation.needs(), None);
        if let Some(source) = &creation.template {
            let source = self.template(source, &creation).await?;
            needs = map.needs_of(source).map(str::to_owned).collect();
            facts = map.opening_facts(TravelPath::Template, map.database_facts.get(&source), facts);
            facts.extend([TEMPLATE.entry(source)]);
            template = Some(source);
        }
        let full_name = DatabaseName { server: server.clone(), database: name.to_owned() };
        let seen = (self.tenancy.parts.observe)(self.tenancy.map()).await;
        let turn = self.tenancy.parts.map.placement_turn().await;
        let map = self.tenancy.map();
        let special = SpecialNeeds { needs: needs.clone(), template, ..SpecialNeeds::default() };
        let placed = Layout::of(&map, &seen).place_database(&full_name, &Facts::new(), &special)?;
        placed.check_queue(&map)?;
        let Placement { nodes: placement, facts: mut first, warnings } = placed;
        // Only an operator can act on them.
        warnings.iter().for_each(|mismatch| tracing::warn!("{mismatch}"));
        let major = quorate_model::postgres::major_in(&first).unwrap_or_default();
        let libraries =
            BTreeSet::from_iter(placement.iter().filter_map(|node| map.node_collations(*node, major)));
        if creation.sorts_by_library() && libraries.len() > 1 {
            return Err(SqlError::wrong_state("the nodes of this database would not sort alike")
                .detail(format!("They have {}.", Vec::from_iter(libraries).join("; ")))
                .hint("Leave the locale out, or have the same libraries installed on all nodes."));
        }
        first.extend([(NEEDS.to_owned(), needs.join(",")), IS_NEW.entry(true), BY_TENANT.entry(true)]);
        first.extend(facts);
        tracing::info!(server, database = name, user = ?self.user, "a tenant creates a database");
        let create = TenantCommand::Create {
            server,
            name: name.to_owned(),
            placement,
            now_ms: unix_ms(),
            facts: first,
        };
        let (database, end) = self.operate(create, turn).await.map_err(|error| match &*error.code {
            SqlError::LIMIT_REACHED => {
                error.hint("Drop one, or ask the operator for ALTER SERVER … SET max_databases.")
            }
            _ => error,
        })?;
        if !self.tenancy.map().databases.get(&database).is_some_and(Database::is_in_service) {
            let why = end.as_ref().and_then(OperationState::error).unwrap_or("it was cancelled");
            let error =
                |code, why| SqlError::new(code, format!("database \"{name}\" was not created: {why}"));
            return Err(match why.split_once(REFUSED_BY_POSTGRES) {
                Some((_, why)) => error(SqlError::INVALID_VALUE, why),
                None => error(SqlError::SYSTEM, why).hint("Try again. If it fails again, tell the operator."),
            });
        }
        self.follow(database).await;
        let without =
            |error: SqlError| error.detail(format!("Database \"{name}\" was created without that option."));
        if !creation.later.is_empty() {
            let statement = format!("ALTER DATABASE {}{}", identifier(name), creation.later);
            self.ask(database, TenancyRequest::Run { user: self.user.clone(), statement })
                .await
                .map_err(without)?;
            self.follow(database).await;
        }
        if creation.refuses_logins {
            listing::allow_logins(self.tenancy, database, false).await.map_err(without)?;
        }
        match creation.owner.filter(|owner| *owner != self.user) {
            Some(role) => self.give_away(database, role).await.map_err(without),
            None => Ok(()),
        }
    }

    async fn give_away(&mut self, database: DatabaseId, role: String) -> Result<(), SqlError> {
        self.ask(database, TenancyRequest::SetOwner { role: role.clone() }).await?;
        // In PostgreSQL only a member gives a role a database, and so can still alter it and restore into it. It is
        // impossible if the role is the admin login or its member.
        let statement = format!("GRANT {} TO {}", identifier(&role), identifier(&self.user));
        let request = TenancyRequest::Run { user: self.user.clone(), statement: statement.clone() };
        let impossible = SqlState::INVALID_GRANT_OPERATION;
        if let Some(error) =
            self.ask(database, request).await.err().filter(|error| error.code != impossible.code())
        {
            let warning = SqlError::warning("the admin login has not become a member of the new owner");
            self.warnings.push(warning.detail(error.message).hint(format!("Run {statement}.")));
        }
        self.follow(database).await;
        Ok(())
    }

    async fn template(&self, name: &str, creation: &Creation) -> Result<DatabaseId, SqlError> {
        let source =
            self.find(name).await.map_err(|error| match error.code == SqlError::UNKNOWN_DATABASE {
                true => SqlError::unknown_database(format!("template {}", error.message)),
                false => error,
            })?;
        let has = self.tenancy.map().creation_options(source.id);
        let differs =
            |(option, value): &(&String, &String)| !has.contains(&(option.as_str(), (*value).clone()));
        if let Some((option, _)) = creation.options.iter().find(differs) {
            return Err(SqlError::invalid_value(format!("a copy keeps the {option} of its template"))
                .hint("Leave the option out."));
        }
        if name == SERVER_DATABASE {
            return Err(SqlError::not_supported(format!("database \"{name}\" cannot be a template"))
                .hint("Use template0."));
        }
        if self.tenancy.map().is_dormant(&source, unix_ms()) {
            self.tenancy.ask(source.id, &TenancyRequest::Follow, Instant::now() + PATIENCE).await?;
        }
        Ok(source.id)
    }

    async fn drop(&mut self, database: &Database, force: bool) -> Result<(), SqlError> {
        if Description::of(&self.tenancy.map(), database.id).is_some_and(|described| described.datistemplate)
        {
            return Err(SqlError::wrong_object_type("cannot drop a template database"));
        }
        self.check_other(database, "drop")?;
        let sessions = SessionFilter { database: Some(database.id), ..SessionFilter::default() };
        if !force {
            self.until_unused(database, "drop").await?;
        }
        let (server, name, by) = (self.server.name.clone(), database.name.clone(), self.user.clone());
        tracing::info!(server, database = name, user = ?by, "a tenant drops a database");
        self.tenancy.parts.sessions.kill(&sessions).await;
        // Also a drop that fails, for a node that is slow to stop its copy, has freed the name.
        self.operate(TenantCommand::Drop { server, name, now_ms: unix_ms(), by }, None).await.map(drop)
    }

    fn check_other(&self, database: &Database, verb: &str) -> Result<(), SqlError> {
        if database.name == SERVER_DATABASE {
            return Err(SqlError::permission_denied(format!(
                "permission denied to {verb} database \"{SERVER_DATABASE}\""
            )));
        }
        if Some(database.id) == self.database {
            return Err(SqlError::in_use(format!("cannot {verb} the currently open database"))
                .hint(format!("Connect to the database {SERVER_DATABASE}.")));
        }
        Ok(())
    }

    async fn until_unused(&self, database: &Database, verb: &str) -> Result<(), SqlError> {
        self.check_other(database, verb)?;
        let (filter, until) = (
            SessionFilter { database: Some(database.id), ..SessionFilter::default() },
            Instant::now() + SESSIONS_WAIT,
        );
        loop {
            let count = self.tenancy.parts.sessions.list(&filter).await.sessions.len();
            if count == 0 {
                return Ok(());
            }
            if Instant::now() >= until {
                let force = if verb == "drop" { ", or use DROP DATABASE … WITH (FORCE)" } else { "" };
                return Err(SqlError::in_use(format!(
                    "database \"{}\" is being accessed by other users",
                    database.name
                ))
                .detail(format!("Other sessions that use it: {count}."))
                .hint(format!("Close them{force}.")));
            }
            sleep(SESSIONS_PAUSE).await;
        }
    }
}
