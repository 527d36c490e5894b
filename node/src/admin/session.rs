//! One admin connection, as pgwire handlers: login, then the simple or the extended query protocol.

use super::auth::AdminLogin;
use super::context::AdminContext;
use super::error::AdminError;
use super::identity::{DATABASE, SERVER_VERSION};
use super::parser;
use super::result::{StatementResult, fields};
use super::statement::{AdminStatement, NOTICE_QUEUE, Notice, StatementContext};
use async_trait::async_trait;
use futures::{Sink, SinkExt};
use pgwire::api::auth::noop::NoopStartupHandler;
use pgwire::api::auth::sasl::SASLAuthStartupHandler;
use pgwire::api::auth::sasl::scram::ScramAuth;
use pgwire::api::auth::{DefaultServerParameterProvider, StartupHandler};
use pgwire::api::cancel::DefaultCancelHandler;
use pgwire::api::portal::{Format, Portal};
use pgwire::api::query::{ExtendedQueryHandler, SimpleQueryHandler};
use pgwire::api::results::{FieldInfo, Response};
use pgwire::api::stmt::QueryParser;
use pgwire::api::store::PortalStore;
use pgwire::api::{
    ClientInfo, ClientPortalStore, ConnectionManager, ErrorHandler, METADATA_DATABASE, METADATA_USER,
    PgWireConnectionState, PgWireServerHandlers, Type,
};
use pgwire::error::{ErrorInfo, PgWireError, PgWireResult};
use pgwire::messages::startup::Startup;
use pgwire::messages::{PgWireBackendMessage, PgWireFrontendMessage};
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// Statement timeout. A WAIT OPERATION that exceeds it can be repeated.
pub const STATEMENT_LIMIT: Duration = Duration::from_secs(6 * 3600);

/// Handlers of one connection.
#[derive(Clone)]
pub struct Handlers {
    startup: Arc<LoginHandler>,
    statements: Arc<StatementHandler>,
    cancel: Arc<DefaultCancelHandler>,
    errors: Arc<LoginErrorHandler>,
}

impl Handlers {
    /// `authenticated` becomes true after the login. With `full`, the client is rejected with 53300. A
    /// `local_user` has been identified by the kernel and needs no password.
    pub fn new(
        context: Arc<dyn AdminContext>,
        operator: Arc<AdminLogin>,
        connections: Arc<ConnectionManager>,
        full: bool,
        local_user: Option<String>,
        authenticated: watch::Sender<bool>,
    ) -> Self {
        let mut parameters = DefaultServerParameterProvider::default();
        parameters.server_version = SERVER_VERSION.to_owned();
        parameters.is_superuser = false;
        let sasl = SASLAuthStartupHandler::new(Arc::new(parameters))
            .with_scram(ScramAuth::new(operator))
            .with_connection_manager(connections.clone());
        let local = local_user.map(|user| LocalLogin { user, connections: connections.clone() });
        Handlers {
            startup: Arc::new(LoginHandler { sasl, local, full, authenticated }),
            statements: Arc::new(StatementHandler { context }),
            cancel: Arc::new(DefaultCancelHandler::new(connections)),
            errors: Arc::new(LoginErrorHandler),
        }
    }
}

impl PgWireServerHandlers for Handlers {
    fn simple_query_handler(&self) -> Arc<impl SimpleQueryHandler> {
        self.statements.clone()
    }

    fn extended_query_handler(&self) -> Arc<impl ExtendedQueryHandler> {
        self.statements.clone()
    }

    fn startup_handler(&self) -> Arc<impl StartupHandler> {
        self.startup.clone()
    }

    fn cancel_handler(&self) -> Arc<impl pgwire::api::cancel::CancelHandler> {
        self.cancel.clone()
    }

    fn error_handler(&self) -> Arc<impl ErrorHandler> {
        self.errors.clone()
    }
}

struct LoginHandler {
    sasl: SASLAuthStartupHandler<DefaultServerParameterProvider>,
    local: Option<LocalLogin>,
    full: bool,
    authenticated: watch::Sender<bool>,
}

struct LocalLogin {
    user: String,
    connections: Arc<ConnectionManager>,
}

impl NoopStartupHandler for LocalLogin {
    fn connection_manager(&self) -> Option<Arc<ConnectionManager>> {
        Some(self.connections.clone())
    }
}

impl LoginHandler {
    fn admit(&self, startup: &Startup) -> Result<(), AdminError> {
        if self.full {
            return Err(AdminError::new("53300", "the admin port has too many connections")
                .with_hint("Close some, or ask another node."));
        }
        let user = startup.parameters.get(METADATA_USER).map_or("", String::as_str);
        let database = startup.parameters.get(METADATA_DATABASE).map_or(user, String::as_str);
        if database != DATABASE {
            return Err(AdminError::new("3D000", format!("database \"{database}\" does not exist"))
                .with_hint(format!("The admin port has one database, \"{DATABASE}\". Tenants' databases are reached at the client port.")));
        }
        Ok(())
    }
}

#[async_trait]
impl StartupHandler for LoginHandler {
    async fn on_startup<C>(&self, client: &mut C, message: PgWireFrontendMessage) -> PgWireResult<()>
    where
        C: ClientInfo + Sink<PgWireBackendMessage> + Unpin + Send + Sync,
        C::Error: Debug,
        PgWireError: From<<C as Sink<PgWireBackendMessage>>::Error>,
    {
        if let PgWireFrontendMessage::Startup(startup) = &message {
            self.admit(startup).map_err(|e| PgWireError::UserError(Box::new(e.into_info("FATAL"))))?;
        }
        match &self.local {
            Some(local) => {
                local.on_startup(client, message).await?;
                // The log names who it is, not who it claims to be.
                client.metadata_mut().insert(METADATA_USER.to_owned(), local.user.clone());
            }
            None => self.sasl.on_startup(client, message).await?,
        }
        if matches!(client.state(), PgWireConnectionState::ReadyForQuery) {
            self.authenticated.send_replace(true);
            let user = client.metadata().get(METADATA_USER).map_or("", String::as_str);
            tracing::debug!(user, from = %client.socket_addr(), "admin connection");
        }
        Ok(())
    }
}

/// Logs authentication failures and gives them PostgreSQL's message.
struct LoginErrorHandler;

impl ErrorHandler for LoginErrorHandler {
    fn on_error<C>(&self, client: &C, error: &mut PgWireError)
    where
        C: ClientInfo,
    {
        if let PgWireError::InvalidPassword(_) = error {
            let user = client.metadata().get(METADATA_USER).map_or("", String::as_str);
            tracing::warn!(user, from = %client.socket_addr(), "admin login failed");
            let failure =
                AdminError::new("28P01", format!("password authentication failed for user \"{user}\""));
            *error = PgWireError::UserError(Box::new(failure.into_info("FATAL")));
        }
    }
}

struct StatementHandler {
    context: Arc<dyn AdminContext>,
}

impl StatementHandler {
    /// Runs one statement and sends its notices as they arrive.
    async fn run<C>(&self, client: &mut C, statement: &dyn AdminStatement) -> PgWireResult<StatementResult>
    where
        C: ClientInfo + Sink<PgWireBackendMessage> + Unpin + Send + Sync,
        PgWireError: From<<C as Sink<PgWireBackendMessage>>::Error>,
    {
        let user = client.metadata().get(METADATA_USER).cloned().unwrap_or_default();
        let (notices, mut waiting) = mpsc::channel(NOTICE_QUEUE);
        let session = StatementContext { context: self.context.clone(), user, notices };
        let running = tokio::time::timeout(STATEMENT_LIMIT, statement.run(&session));
        tokio::pin!(running);
        let result = loop {
            tokio::select! {
                biased;
                Some(notice) = waiting.recv() => client.send(notice.into_message()).await?,
                result = &mut running => break result,
            }
        };
        while let Ok(notice) = waiting.try_recv() {
            client.feed(notice.into_message()).await?;
        }
        match result {
            Ok(answer) => Ok(answer?),
            Err(_) => Err(AdminError::new("57014", "the statement took longer than the admin port allows")
                .with_hint("SHOW OPERATIONS shows what is still running.")
                .into()),
        }
    }
}

impl Notice {
    fn into_message(self) -> PgWireBackendMessage {
        let mut info = ErrorInfo::new(self.severity.to_owned(), self.code.to_owned(), self.message);
        info.severity_nonlocalized = Some(self.severity.to_owned());
        info.hint = self.hint;
        PgWireBackendMessage::NoticeResponse(info.into())
    }
}

#[async_trait]
impl SimpleQueryHandler for StatementHandler {
    async fn do_query<C>(&self, client: &mut C, query: &str) -> PgWireResult<Vec<Response>>
    where
        C: ClientInfo + ClientPortalStore + Sink<PgWireBackendMessage> + Unpin + Send + Sync,
        C::PortalStore: PortalStore,
        C::Error: Debug,
        PgWireError: From<<C as Sink<PgWireBackendMessage>>::Error>,
    {
        let statements = parser::parse(query)?;
        if statements.is_empty() {
            return Ok(vec![Response::EmptyQuery]);
        }
        let mut responses = Vec::with_capacity(statements.len());
        for statement in statements {
            match self.run(client, statement.as_ref()).await {
                Ok(answer) => responses.push(answer.into_response(&Format::UnifiedText)?),
                // Earlier results are still sent, as in PostgreSQL.
                Err(PgWireError::UserError(info)) => {
                    responses.push(Response::Error(info));
                    break;
                }
                Err(other) => return Err(other),
            }
        }
        Ok(responses)
    }
}

#[async_trait]
impl ExtendedQueryHandler for StatementHandler {
    type Statement = Arc<dyn AdminStatement>;
    type QueryParser = AdminQueryParser;

    fn query_parser(&self) -> Arc<AdminQueryParser> {
        Arc::new(AdminQueryParser)
    }

    async fn do_query<C>(
        &self,
        client: &mut C,
        portal: &Portal<Arc<dyn AdminStatement>>,
        _max_rows: usize,
    ) -> PgWireResult<Response>
    where
        C: ClientInfo + ClientPortalStore + Sink<PgWireBackendMessage> + Unpin + Send + Sync,
        C::PortalStore: PortalStore<Statement = Arc<dyn AdminStatement>>,
        C::Error: Debug,
        PgWireError: From<<C as Sink<PgWireBackendMessage>>::Error>,
    {
        let statement = portal.statement.statement.clone();
        self.run(client, statement.as_ref()).await?.into_response(&portal.result_column_format)
    }
}

/// The admin language, for the extended protocol.
struct AdminQueryParser;

#[async_trait]
impl QueryParser for AdminQueryParser {
    type Statement = Arc<dyn AdminStatement>;

    async fn parse_sql<C>(
        &self,
        _client: &C,
        sql: &str,
        types: &[Option<Type>],
    ) -> PgWireResult<Option<Arc<dyn AdminStatement>>>
    where
        C: ClientInfo + Unpin + Send + Sync,
    {
        if !types.is_empty() {
            return Err(AdminError::new("0A000", "statements of the admin port take no parameters").into());
        }
        let mut statements = parser::parse(sql)?;
        if statements.len() > 1 {
            let message = "a prepared statement holds one statement";
            return Err(AdminError::new("42601", message).into());
        }
        Ok(statements.pop())
    }

    fn get_parameter_types(&self, _statement: &Arc<dyn AdminStatement>) -> PgWireResult<Vec<Type>> {
        Ok(Vec::new())
    }

    fn get_result_schema(
        &self,
        statement: &Arc<dyn AdminStatement>,
        format: Option<&Format>,
    ) -> PgWireResult<Vec<FieldInfo>> {
        Ok(fields(statement.columns(), format.unwrap_or(&Format::UnifiedText)))
    }
}
