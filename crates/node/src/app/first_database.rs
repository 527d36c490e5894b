//! Creates a new cluster's first logical server and database, for containers that have nobody to type the statements.

use crate::admin::auth::AdminCaller;
use crate::admin::execute::Executor;
use crate::admin::language::quote;
use crate::admin::{AdminContext, parser};
use anyhow::{Context, anyhow};
use quorate_model::{Command, NodeId, NodeRecord, PartitionMap};
use quorate_tasks::{Backoff, NextRun, Task, TaskResult};
use std::sync::Arc;
use std::time::Duration;

const RETRY_PAUSE: Duration = Duration::from_millis(250);

pub struct FirstDatabase {
    server: String,
    /// `CREATE SERVER` and `CREATE DATABASE`.
    statements: Vec<parser::ParsedStatement>,
}

impl FirstDatabase {
    /// Checks the names now, so that a mistake ends the start.
    pub fn new(database: &str, user: Option<&str>, password: Option<&str>) -> anyhow::Result<FirstDatabase> {
        let (server, name) =
            database.trim().split_once('.').context("--create-database takes SERVER.DATABASE")?;
        let user = user.map_or(server, str::trim);
        let password =
            password.context("--create-database needs the login's password in QUORATE_PASSWORD")?;
        let mut trial = PartitionMap::default();
        let placement = vec![NodeId(1), NodeId(2)];
        let registrations =
            placement.clone().into_iter().map(|id| Command::RegisterNode(NodeRecord::sample(id)));
        for command in registrations.chain([
            Command::CreateServer { name: server.into(), admin: user.into(), verifier: String::new() },
            Command::CreateDatabase { server: server.into(), name: name.into(), placement, now_ms: 0 },
        ]) {
            trial.apply(command).context("--create-database")?;
        }
        let (s, u, d, p) = (quote::name(server), quote::name(user), quote::name(name), quote::text(password));
        let statements =
            parser::parse(&format!("CREATE SERVER {s} ADMIN {u} PASSWORD {p}; CREATE DATABASE {s}.{d}"));
        let statements = statements.map_err(|error| anyhow!("QUORATE_PASSWORD: {}", error.message))?;
        Ok(FirstDatabase { server: server.to_owned(), statements })
    }

    /// Any number of nodes may run this at every start: the map refuses a second creation, and its counter of ids tells
    /// whether the cluster has ever had anything else.
    pub async fn create(self, context: Arc<dyn AdminContext>) {
        let executor = Executor::of_daemon(context.clone());
        Task::new("node.create_first_database")
            .woken_by("start")
            .backoff(Backoff::new(RETRY_PAUSE, RETRY_PAUSE))
            .repeat((self, context, executor, String::new()), |(first, context, executor, logged)| {
                Box::pin(first.step(&**context, executor, logged))
            })
            .await;
    }

    async fn step(&self, context: &dyn AdminContext, executor: &Executor, logged: &mut String) -> TaskResult {
        if let Err(error) = context.read_barrier().await {
            return error.retry_within(RETRY_PAUSE);
        }
        let map = context.map();
        let step = match map.server_named(&self.server) {
            None if map.last_id == 0 => 0,
            Some(server) if server.id.0 == 1 && map.last_id == 1 => 1,
            _ => return Ok(NextRun::Never),
        };
        let caller = AdminCaller::trusted("--create-database".to_owned());
        // The receiver is dropped at once, so that no notice waits for a reader.
        let (notices, _) = tokio::sync::mpsc::channel(1);
        let Err(error) = executor.execute(&caller, &self.statements[step], notices).await else {
            return Ok(NextRun::Within(Duration::ZERO));
        };
        if error.message != *logged {
            tracing::info!(reason = error.message, "the first database is not created yet");
            logged.clone_from(&error.message);
        }
        Err(error.message.into())
    }
}
