//! Carries out the plan of one instance. After a failure that may pass it plans anew, so no step has to know its outcome.

use super::failure::{StepFailure, Stepped};
use super::passwords::PasswordBook;
use super::replies::{cell, rows};
use super::scripts;
use crate::cli::client::{AdminConnection, ClientArgs, connect_tls};
use crate::cli::output::say;
use crate::cli::trust::{BoundChannel, tls_config};
use crate::failure::{has_sqlstate, hinted};
use anyhow::{Context, anyhow};
use quorate_admin::language::quote;
use quorate_config::address::HostPort;
use quorate_tasks::Backoff;
use quorate_units::{InstanceState, UnitInstance, UnitStep};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tokio_postgres::config::{SslMode, SslNegotiation};
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, SimpleQueryRow};
use tokio_rustls::TlsConnector;

/// Failures in a row without progress. The pause doubles, to half a minute in all.
const MAX_FAILURES: u32 = 7;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(16));
/// A plan that is still not empty after so many rounds never will be.
const MAX_ROUNDS: u32 = 4;
/// A login may wait for a wake or a failover.
const LOGIN_LIMIT: Duration = Duration::from_secs(60);
const LONG_STEP: Duration = Duration::from_secs(20);
const AWAIT_PAUSE: Duration = Duration::from_millis(500);
const AWAIT_LIMIT: Duration = Duration::from_secs(600);

pub enum UnitGoal {
    Instance(Box<UnitInstance>),
    Removal(String),
}

impl UnitGoal {
    pub fn server(&self) -> &str {
        match self {
            UnitGoal::Instance(instance) => &instance.server,
            UnitGoal::Removal(server) => server,
        }
    }
}

pub struct UnitWorker<'a> {
    args: &'a ClientArgs,
    passwords: Option<&'a PasswordBook>,
    may_drop: bool,
    admin: Option<Client>,
    /// The row of `GRANT LOGIN` for the present instance, and its sessions by database.
    grant: Option<SimpleQueryRow>,
    sessions: BTreeMap<String, Client>,
}

impl<'a> UnitWorker<'a> {
    pub fn new(args: &'a ClientArgs) -> UnitWorker<'a> {
        UnitWorker {
            args,
            passwords: None,
            may_drop: false,
            admin: None,
            grant: None,
            sessions: BTreeMap::new(),
        }
    }

    pub fn with(self, passwords: &'a PasswordBook, may_drop: bool) -> UnitWorker<'a> {
        UnitWorker { passwords: Some(passwords), may_drop, ..self }
    }

    async fn ask(&mut self, statement: &str) -> Stepped<Vec<SimpleQueryRow>> {
        let admin = match self.admin.take().filter(|admin| !admin.is_closed()) {
            Some(admin) => admin,
            None => AdminConnection::open(self.args).await.map_err(StepFailure::passing)?.into_client(),
        };
        Ok(rows(self.admin.insert(admin).simple_query(statement).await?))
    }

    pub async fn state(&mut self, server: &str) -> Stepped<InstanceState> {
        let mut state = InstanceState::default();
        for row in self.ask(&format!("SHOW UNIT OF {}", quote::name(server))).await? {
            let [kind, name, property, value] =
                ["kind", "name", "property", "value"].map(|column| cell(&row, column));
            state.add(kind, name, property, value);
        }
        Ok(state)
    }

    pub async fn reach(&mut self, goal: &UnitGoal) -> anyhow::Result<()> {
        let (mut failures, mut rounds, mut fewest, mut waited) = (0, 0, usize::MAX, Duration::ZERO);
        loop {
            let mut planned = Vec::new();
            let outcome = self.round(goal, &mut planned).await;
            self.log_out().await;
            if !planned.is_empty() && planned.len() < fewest {
                (failures, fewest) = (0, planned.len());
            }
            match outcome {
                Ok(()) if planned.is_empty() => return Ok(()),
                Ok(()) if planned.iter().any(|step| matches!(step, UnitStep::Await(_))) => {
                    waited += AWAIT_PAUSE;
                    anyhow::ensure!(
                        waited < AWAIT_LIMIT,
                        hinted(
                            "a creation or a drop does not end",
                            "see `quorate operations`, and then run this again"
                        )
                    );
                    sleep(AWAIT_PAUSE).await;
                }
                Ok(()) if rounds == MAX_ROUNDS => {
                    anyhow::bail!(
                        "these steps have no lasting effect: {}",
                        String::from_iter(planned.iter().map(|step| format!("\n{step}")))
                    );
                }
                Ok(()) => rounds += 1,
                Err(failure) if !failure.may_pass || failures == MAX_FAILURES => return Err(failure.error),
                Err(failure) => {
                    if failures == 2 {
                        say(&format!("{}: {:#}; trying again", goal.server(), failure.error));
                    }
                    failures += 1;
                    sleep(BACKOFF.delay_after(failures)).await;
                }
            }
        }
    }

    async fn round(&mut self, goal: &UnitGoal, planned: &mut Vec<UnitStep>) -> Stepped<()> {
        let state = self.state(goal.server()).await?;
        *planned = match goal {
            UnitGoal::Instance(instance) => quorate_units::plan(instance, &state)?,
            UnitGoal::Removal(server) => quorate_units::plan_removal(server, &state)?,
        };
        for step in planned.iter() {
            if let UnitStep::Await(_) = step {
                break;
            }
            let mut work = std::pin::pin!(self.take(goal, step));
            loop {
                match timeout(LONG_STEP, &mut work).await {
                    Ok(outcome) => break outcome?,
                    Err(_) => say(&format!("{}: still at {step}", goal.server())),
                }
            }
        }
        Ok(())
    }

    async fn take(&mut self, goal: &UnitGoal, step: &UnitStep) -> Stepped<()> {
        let server = goal.server();
        match (step, goal) {
            (UnitStep::Drop(_), _) if !self.may_drop => {
                Err(StepFailure::lasting(anyhow!("the plan now has {step} That needs --allow-drop")))
            }
            (UnitStep::Drop(step), _) => Box::pin(self.take(goal, step)).await,
            (UnitStep::Admin(statement), _) => {
                let answer = self.ask(statement).await?;
                match answer.first().map(|row| cell(row, "operation")).filter(|id| !id.is_empty()) {
                    Some(id) => self.ask(&format!("WAIT OPERATION {}", quote::text(id))).await.map(drop),
                    None => Ok(()),
                }
            }
            (UnitStep::Sql { database, statement }, _) => {
                Ok(self.session(server, database).await?.batch_execute(statement).await?)
            }
            (UnitStep::WithPassword { database, role, before, after }, _) => {
                self.set_password(server, database.as_deref(), role, [before, after]).await
            }
            (UnitStep::Scripts { database, .. }, UnitGoal::Instance(instance)) => {
                let Some(goal) = instance.databases.iter().find(|goal| goal.name == *database) else {
                    return Ok(());
                };
                // Before the scripts, so that a loss of commits meanwhile does not go unseen.
                let label = goal.label_statement(server, self.state(server).await?.history(database));
                scripts::run(self.session(server, database).await?, instance, goal).await?;
                self.ask(&label).await.map(drop)
            }
            (UnitStep::Scripts { .. } | UnitStep::Await(_), _) => Ok(()),
        }
    }

    async fn set_password(
        &mut self,
        server: &str,
        database: Option<&str>,
        role: &str,
        [before, after]: [&String; 2],
    ) -> Stepped<()> {
        let passwords = self.passwords.context("a plan sets no password").map_err(StepFailure::lasting)?;
        let password = || {
            passwords
                .password(server, role)
                .context("a password cannot be shown")
                .map_err(StepFailure::lasting)
        };
        let outcome = match database {
            Some(database) => {
                let session = self.session(server, database).await?;
                let verifier = quorate_proxy::scram::verifier(&password()?);
                session
                    .batch_execute(&format!("{before}{}{after}", quote::text(&verifier)))
                    .await
                    .map_err(Into::into)
            }
            None => self.ask(&format!("{before}{}{after}", quote::text(&password()?))).await.map(drop),
        };
        outcome.inspect_err(|failure: &StepFailure| {
            let duplicates = [SqlState::DUPLICATE_OBJECT, SqlState::UNIQUE_VIOLATION];
            if duplicates.iter().any(|code| has_sqlstate(&failure.error, code)) {
                say(&format!("warning: another run has created {role} of {server}, so the password that was shown here is not in force"));
            }
        })
    }

    /// As the server's admin login, through the client port of the node whose admin port is in use.
    async fn session(&mut self, server: &str, database: &str) -> Stepped<&Client> {
        if !self.sessions.contains_key(database) {
            if self.grant.is_none() {
                self.grant = self
                    .ask(&format!("GRANT LOGIN ON SERVER {} REASON 'quorate apply'", quote::name(server)))
                    .await?
                    .pop();
            }
            let grant = self.grant.as_ref().context("no login was granted").map_err(StepFailure::passing)?;
            let late = || StepFailure::passing(anyhow!("{} does not answer", cell(grant, "address")));
            let client =
                timeout(LOGIN_LIMIT, log_in(self.args, grant, database)).await.map_err(|_| late())??;
            self.sessions.insert(database.to_owned(), client);
        }
        Ok(&self.sessions[database])
    }

    async fn log_out(&mut self) {
        self.sessions.clear();
        // A grant that stays expires by itself.
        if let Some(grant) = self.grant.take() {
            let _ = self.ask(&format!("REVOKE LOGIN {}", quote::text(cell(&grant, "user")))).await;
        }
    }
}

async fn log_in(args: &ClientArgs, grant: &SimpleQueryRow, database: &str) -> Stepped<Client> {
    let stream = async {
        let HostPort { host, port } =
            HostPort::parse(cell(grant, "address"), 0).map_err(|why| anyhow!("{why}"))?;
        connect_tls(&TlsConnector::from(Arc::new(tls_config(args.ca_file.as_deref())?)), &host, port).await
    };
    let stream = stream.await.with_context(|| format!("the client port {}", cell(grant, "address")));
    let mut login = tokio_postgres::Config::new();
    login
        .user(cell(grant, "user"))
        .password(cell(grant, "password"))
        .dbname(database)
        .application_name("quorate apply");
    // A limit for the application's statements is not meant for its migrations.
    login
        .options("-c statement_timeout=0")
        .ssl_mode(SslMode::Require)
        .ssl_negotiation(SslNegotiation::Direct);
    let (client, connection) = login.connect_raw(stream.map_err(StepFailure::passing)?, BoundChannel).await?;
    tokio::spawn(connection);
    Ok(client)
}
