//! What this node's sessions call.

use crate::context::Tenancy;
use crate::creation::Creation;
use crate::errors::Outcome;
use crate::forwarding::parse_order;
use crate::requests::{PATIENCE, TenancyRequest};
use crate::statements::StatementRun;
use quorate_model::tenants::SERVER_DATABASE;
use quorate_model::{DatabaseId, ServerId, SqlError};
use quorate_proxy::route::Target;
use quorate_proxy::{ServerAgent, ServerAnswer};
use std::sync::Arc;
use tokio::time::Instant;

/// Warnings for one statement.
const MAX_WARNINGS: usize = 10;

pub struct TenancyAgent {
    pub tenancy: Arc<Tenancy>,
    /// Sessions have threads of their own, which must not wait for placement.
    pub runtime: tokio::runtime::Handle,
}

impl TenancyAgent {
    async fn run<F: Future<Output = Outcome> + Send + 'static>(
        &self,
        work: impl FnOnce(Arc<Tenancy>) -> F,
    ) -> Outcome {
        let ended = self.runtime.spawn(work(self.tenancy.clone())).await;
        let unknown =
            || SqlError::unknown_outcome("the statement was interrupted, and may have taken effect");
        let mut outcome = ended.unwrap_or_else(|_| Outcome { warnings: Vec::new(), error: Some(unknown()) });
        outcome.warnings.truncate(MAX_WARNINGS);
        outcome
    }
}

/// Without a session's role and database, the server's admin login acts.
fn begin(
    tenancy: &Tenancy,
    server: ServerId,
    by: Option<(String, DatabaseId)>,
) -> Result<StatementRun<'_>, SqlError> {
    let server = tenancy.map().servers.get(&server).cloned();
    let server = server.ok_or_else(|| SqlError::unknown_database("the logical server has been dropped"))?;
    let (user, database) = by.unzip();
    Ok(StatementRun {
        tenancy,
        user: user.unwrap_or(server.admin.clone()),
        server,
        database,
        warnings: Vec::new(),
    })
}

#[async_trait::async_trait]
impl ServerAgent for TenancyAgent {
    async fn make_server_database(&self, server: ServerId) -> Result<(), SqlError> {
        let making = self.run(|tenancy| async move {
            Outcome { warnings: Vec::new(), error: make_server_database(&tenancy, server).await.err() }
        });
        making
            .await
            .error
            .map_or(Ok(()), |error| Err(SqlError { code: SqlError::UNAVAILABLE.into(), ..error }.fatal()))
    }

    async fn carry_out(&self, by: Target, order: String) -> ServerAnswer {
        let working = self.run(|tenancy| async move {
            match parse_order(&order)
                .and_then(|order| Ok((begin(&tenancy, by.server, Some((by.user, by.database)))?, order)))
            {
                Ok((mut run, order)) => {
                    Outcome { error: run.carry_out(order).await.err(), warnings: run.warnings }
                }
                Err(error) => Outcome { warnings: Vec::new(), error: Some(error) },
            }
        });
        working.await.into()
    }

    async fn spread(&self, by: Target, mentioned: Vec<String>) -> ServerAnswer {
        self.run(|tenancy| async move { spread(&tenancy, by, mentioned).await }).await.into()
    }
}

async fn make_server_database(tenancy: &Tenancy, server: ServerId) -> Result<(), SqlError> {
    match begin(tenancy, server, None)?.create(SERVER_DATABASE, Creation::default()).await {
        // Another login was first.
        Err(error) if error.code == SqlError::DUPLICATE_DATABASE => {
            return tenancy.current_map().await.map(drop);
        }
        made => made?,
    }
    // The others describe themselves for its list. Those that do not now will later.
    let own =
        tenancy.map().databases.called(SERVER_DATABASE, Some(server)).first().map(|database| database.id);
    if let Some(own) = own {
        tenancy.ask_others(server, |other| other.id != own, &TenancyRequest::Follow, PATIENCE / 5).await;
        let _ = tenancy.ask(own, &TenancyRequest::Follow, Instant::now() + PATIENCE).await;
    }
    Ok(())
}

async fn spread(tenancy: &Tenancy, by: Target, mut mentioned: Vec<String>) -> Outcome {
    if tenancy.map().servers.get(&by.server).is_none_or(|server| server.admin != by.user) {
        mentioned.clear();
    }
    let later = |whom: &str, why: SqlError| {
        SqlError::warning(format!("the change has not reached {whom} yet"))
            .detail(why.message)
            .hint("It follows by itself.")
    };
    let mut outcome = match tenancy
        .ask(by.database, &TenancyRequest::Publish { mentioned }, Instant::now() + PATIENCE)
        .await
    {
        Ok(outcome) => outcome,
        Err(error) => {
            return Outcome { warnings: vec![later("the server's other databases", error)], error: None };
        }
    };
    // So that the next login here knows the role's server and password.
    let _ = tenancy.current_map().await;
    // Those that sleep follow before their next login.
    let is_meant = |other: &quorate_model::Database| other.id != by.database && !other.is_asleep();
    for (name, answer) in tenancy.ask_others(by.server, is_meant, &TenancyRequest::Follow, PATIENCE).await {
        match answer {
            Ok(other) => outcome
                .warnings
                .extend(other.warnings.into_iter().map(|error| error.detail(format!("In database {name}.")))),
            Err(error) if error.code == SqlError::UNKNOWN_DATABASE => {}
            Err(error) => outcome.warnings.push(later(&format!("database \"{name}\""), error)),
        }
    }
    outcome
}
