//! Login: authentication, the tenant's limits and the first backend.

use super::ClientSession;
use super::attach::Attached;
use super::authentication::{Authenticated, authenticate, authenticate_cron_job};
use super::context::ProxyContext;
use super::pooling::PoolMember;
use super::primary_watcher::{ClientError, PrimaryWatcher};
use super::replication;
use super::restore::{RestoreError, restore};
use crate::backend::{LOGICAL, is_logical};
use crate::codec::reply::{AUTHENTICATION_OK, backend_key, parameter_status, ready_for_query};
use crate::codec::startup::Startup;
use crate::config::ATTACH_DEADLINE;
use crate::door::{LoginFailure, Opening, Visitor};
use crate::gate::throttled;
use crate::pipe::stream::Stream;
use crate::pool::PoolReply;
use crate::protocol::restore::settings;
use crate::protocol::server_statements::notice_of;
use crate::protocol::settings::{SessionSettings, of_startup};
use crate::protocol::statement_names::StatementNames;
use crate::relay::{Relay, RelaySide};
use crate::route::{TEMPLATE_DATABASE, Target, locate_primary};
use crate::rpc::AdmitLogin;
use crate::session_facts::{SESSION_IDS, SessionFacts};
use crate::session_handle::SessionHandle;
use crate::sql::guard::weakens_by_parameter;
use crate::sql::server::RewriteNotice;
use quorate_clock::{boot_now, unix_ms};
use quorate_model::SqlError;
use quorate_model::map::MAX_NAME;
use quorate_model::tenants::SERVER_DATABASE;
use quorate_throttle::Verdict;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::unix::UCred;
use tokio::time::{Instant, timeout, timeout_at};

/// A client that tries again at once would cost the node as much as one that is let in.
const THROTTLED_PAUSE: Duration = Duration::from_millis(500);

impl From<ClientError> for LoginFailure {
    fn from(denied: ClientError) -> Self {
        LoginFailure(denied.fatal())
    }
}

/// Serves one connection.
pub fn serve(
    shared: Arc<ProxyContext>,
    client: Stream,
    peer: Option<SocketAddr>,
) -> impl Future<Output = ()> {
    serve_from(shared, client, peer, None)
}

/// Serves a connection that the process `caller` has made to the socket for pg_cron.
pub fn serve_cron_job(shared: Arc<ProxyContext>, client: Stream, caller: UCred) -> impl Future<Output = ()> {
    serve_from(shared, client, None, Some(caller))
}

async fn serve_from(
    shared: Arc<ProxyContext>,
    client: Stream,
    peer: Option<SocketAddr>,
    cron_caller: Option<UCred>,
) {
    // Boxed, so that the large login future does not occupy memory for the whole session.
    if let Some(session) = Box::pin(begin(shared, client, peer, cron_caller)).await {
        session.run().await;
    }
}

/// None: the login failed, and any error was sent. Or it was a replication connection, which has ended.
async fn begin(
    shared: Arc<ProxyContext>,
    client: Stream,
    peer: Option<SocketAddr>,
    cron_caller: Option<UCred>,
) -> Option<Box<ClientSession>> {
    let asks = || shared.map.borrow().servers.values().any(|server| server.client_auth.takes_certificates());
    let (stream, visitor, opening) = shared.door.greet(client, peer, asks).await?;
    let startup = match opening {
        Opening::Login(startup) => startup,
        Opening::Cancel { pid, secret } => {
            shared.door.cancel(visitor, shared.cancels.cancel(pid, &secret)).await;
            shared.door.turn_away(stream, &[]).await;
            return None;
        }
    };
    // The relay reads ahead, so the client's stream is in it from here on.
    let slot = Arc::new(SessionHandle::default());
    let mut relay = Relay::new(RelaySide::Entry, stream, slot);
    let outcome = tokio::select! {
        outcome = log_in(&shared, &mut relay, visitor, startup, cron_caller) => outcome,
        () = shared.stop.cancelled() => Err(super::stopping().into()),
    };
    match outcome {
        Ok(made) if is_logical(&made.parameters) => Box::pin(replication::serve(&shared, relay, made)).await,
        Ok(made) => return Some(Box::new(ClientSession::new(shared, relay, made))),
        Err(LoginFailure(error)) if error.is_empty() => {}
        Err(LoginFailure(error)) => shared.door.turn_away(relay.client, &error).await,
    }
    None
}

fn describe(target: &Target, visitor: &Visitor, startup: &Startup) -> SessionFacts {
    let application = startup.parameters.iter().rfind(|(name, _)| name == "application_name");
    SessionFacts {
        id: rand::random_range(SESSION_IDS),
        server: target.server,
        database: target.database,
        role: target.user.as_str().into(),
        application: application.iter().flat_map(|(_, name)| name.chars().take(MAX_NAME)).collect(),
        client: visitor.address,
        is_encrypted: visitor.is_encrypted(),
        since_ms: unix_ms(),
        is_waiting: false,
        is_busy: false,
        backend: None,
    }
}

async fn log_in(
    shared: &Arc<ProxyContext>,
    relay: &mut Relay,
    mut visitor: Visitor,
    startup: Startup,
    cron_caller: Option<UCred>,
) -> Result<super::LoginResult, LoginFailure> {
    let Authenticated { target, defaults, operator, grant } = match cron_caller {
        Some(caller) => Box::pin(authenticate_cron_job(shared, caller, &startup)).await?,
        None => authenticate(shared, relay, &mut visitor, &startup).await?,
    };
    let mut facts = describe(&target, &visitor, &startup);
    drop(visitor);
    if let Some(grant) = &grant
        && !shared.tickets.begin_session(
            &grant.name,
            facts.id,
            &relay.handle,
            &shared.map.borrow(),
            unix_ms(),
        )
    {
        let error = SqlError::login_refused("this password has been used, has expired or was revoked");
        return Err(error.fatal().hint("An admin can grant another login.").into());
    }
    if let Some(operator) = &operator {
        facts.application = format!("granted to {operator}").into();
        let (session, client) = (facts.id, facts.client.map(|client| client.to_string()));
        tracing::warn!(database = %target.database, session, operator, client, "a superuser session begins");
    }
    if let Some(grant) = &grant {
        relay.audit = shared.audit_session(grant, &facts).await;
    }
    // In an emergency the tenant's limits may be used up, and no server has the id 0.
    let account = if operator.is_some() { Default::default() } else { target.server };
    shared.logins.admit(account, Duration::from_nanos(boot_now())).map_err(|too_fast| {
        let wait = too_fast.wait.as_millis() + 1;
        SqlError::new(too_fast.sqlstate(), too_fast.to_string()).fatal().hint(format!(
            "Retry after {wait} milliseconds, and keep connections open instead of making new ones."
        ))
    })?;
    let permit = shared.admit(account, Arc::clone(&relay.handle)).map_err(|full| {
        SqlError::new(full.sqlstate(), format!("too many connections for {}", full.scope))
            .fatal()
            .detail(format!("The limit is {} sessions.", full.limit))
            .hint("Close idle connections or retry later.")
    })?;
    let entry =
        shared.sessions.register(facts, &relay.handle, locate_primary(&shared.map.borrow(), target.database));
    let counted = shared.gates.sessions.begin(target.database);
    let verdict = tokio::select! {
        biased;
        () = std::future::ready(()), if operator.is_some() => None,
        verdict = count_at_gate(shared, &target, counted.id()) => verdict?,
        () = relay.client_gone() => return Err(LoginFailure(Vec::new())),
    };
    if let Some(verdict) = verdict {
        drop((permit, entry, counted));
        let _ = timeout(THROTTLED_PAUSE, relay.client_gone()).await;
        return Err(throttled(&verdict).into());
    }
    counted.admitted();

    let until = Instant::now() + shared.config.hold;
    let is_pooled = shared.pools(&target) && operator.is_none() && !startup.is_logical;
    let slot = Arc::clone(&relay.handle);
    // A pooled backend receives startup parameters as ordinary settings.
    let (mut parameters, start) = match is_pooled {
        true => of_startup(&startup.parameters),
        false => (startup.parameters.clone(), SessionSettings::default()),
    };
    if startup.is_logical {
        tokio::select! {
            ready = replication::wait_for_slots(shared, &target, until) => ready?,
            () = relay.client_gone() => return Err(LoginFailure(Vec::new())),
        }
        parameters.push((LOGICAL.0.to_owned(), LOGICAL.1.to_owned()));
    }
    let mut member =
        is_pooled.then(|| PoolMember::new(shared.pools.key(&target, &parameters, &defaults), &slot));
    let mut out = AUTHENTICATION_OK.to_vec();
    let welcome = member.as_ref().and_then(|member| member.key.welcome(&start));
    let (pid, primary, attached) = if let Some(params) = welcome {
        // The backend is attached on demand, so the process id is made up.
        relay.params.current = params;
        let primary = PrimaryWatcher::new(shared, &target, until).primary().await?;
        ((rand::random::<u32>() >> 1) as i32, primary, None)
    } else {
        let mut attached = {
            let _waits = slot.waiting();
            let first = first_server(shared, member.as_mut(), &slot, &target, &parameters, until);
            let mut attaching = pin!(first);
            tokio::select! {
                attached = &mut attaching => attached?,
                () = relay.client_gone() => {
                    // Keep the pool permit while the backend starts.
                    let _ = timeout(ATTACH_DEADLINE, attaching).await;
                    return Err(LoginFailure(Vec::new()));
                }
            }
        };
        start_with(&mut attached, &start).await?;
        for (name, value) in &attached.answer.params {
            relay.params.current.set(name, value);
        }
        if let Some(member) = &member {
            member.key.welcomes(&start, &relay.params.current);
        }
        out.extend_from_slice(&attached.answer.notices);
        (attached.answer.pid, attached.primary, Some(attached))
    };
    if startup.parameters.iter().any(|(name, value)| weakens_by_parameter(name, value)) {
        notice_of(RewriteNotice::CommitsStaySynchronous).write(&mut out);
    }
    if startup.database.ends_with(TEMPLATE_DATABASE) && target.name == SERVER_DATABASE {
        let notice = SqlError::notice(format!(
            "\"{TEMPLATE_DATABASE}\" stands for the database \"{SERVER_DATABASE}\" here"
        ));
        notice.detail("New databases get no copy of what is created in it.").write(&mut out);
    }
    for (name, value) in relay.params.current.iter() {
        parameter_status(&mut out, name, value);
    }
    let key = shared.cancels.register(pid, startup.takes_long_secrets(), &slot);
    backend_key(&mut out, key.pid, &key.secret);
    out.extend_from_slice(&ready_for_query(b'I'));
    relay.down.insert(&out);
    if member.is_some() {
        relay.pooling.names = Some(Box::new(StatementNames::new(Arc::clone(&shared.pools.statements))));
        relay.tracker.share_servers();
        relay.tracker.state_mut().start_with(start);
    }
    if let Some(attached) = attached {
        relay.down.put_back(&attached.answer.rest);
        relay.attach(attached.server);
    }
    relay.outcomes = shared.tracks_outcomes(target.database);
    relay.evidence.on_startup(crate::sql::guard::hides_warnings(&startup.parameters));
    Ok(super::LoginResult { target, parameters, primary, key, entry, permit: (permit, counted), member })
}

/// Applies a pooled client's startup settings. A rejected value is the client's error.
async fn start_with(attached: &mut Attached, start: &SessionSettings) -> Result<(), SqlError> {
    let mut all = Vec::new();
    settings(&start.missing_at(&SessionSettings::default()).unwrap_or_default(), &mut all);
    match restore(&mut attached.server.stream, &mut attached.answer, &all).await {
        Ok(_) => Ok(()),
        Err(RestoreError::Refused { why, .. }) => Err(SqlError::invalid_value(why).fatal()),
        Err(RestoreError::Lost) => Err(SqlError::unavailable("the server was lost while the session began")
            .fatal()
            .hint("Connect again.")),
    }
}

/// Connects the first backend. A pooled session needs a permit for it.
async fn first_server(
    shared: &ProxyContext,
    member: Option<&mut PoolMember>,
    slot: &Arc<SessionHandle>,
    target: &Target,
    parameters: &[(String, String)],
    until: Instant,
) -> Result<Attached, ClientError> {
    let Some(member) = member else { return shared.attach(slot, target, parameters, until).await };
    let full = || {
        SqlError::too_many_connections("the pool of this database on this node is in use")
            .fatal()
            .hint("Retry later; see SHOW POOLS on the admin port of this node.")
    };
    let mut place = match shared.request_permit(target, member) {
        PoolReply::Place(place) => place,
        PoolReply::Wait(mut waiting) => {
            let granted = timeout_at(until, waiting.granted()).await;
            granted.map_err(|_| full())?
        }
        PoolReply::Full => return Err(full().into()),
    };
    // Only a new backend reports its startup parameters.
    drop(place.take_server());
    let attached = shared.attach(slot, target, parameters, until).await?;
    member.has(place, attached.answer.pid, attached.answer.secret);
    Ok(attached)
}

/// Has the primary's gate apply the database's limits.
async fn count_at_gate(
    shared: &ProxyContext,
    target: &Target,
    session: u64,
) -> Result<Option<Verdict>, SqlError> {
    let question = |_| AdmitLogin { database: target.database, session };
    let read = |admitted: Result<(), Verdict>| Some(admitted.err());
    PrimaryWatcher::new(shared, target, Instant::now() + shared.config.hold).ask(question, read).await
}
