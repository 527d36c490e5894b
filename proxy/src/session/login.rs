//! Login: authentication, the tenant's limits and the first backend.

use super::attach::Attached;
use super::authentication::{
    Authenticated, authenticate, authenticate_cron_job, check_deferred_login, check_suspension,
    greeting_of_sleeper,
};
use super::context::ProxyContext;
use super::pooling::PoolMember;
use super::primary_watcher::{ClientError, PrimaryWatcher};
use super::replication;
use super::restore::{RestoreError, restore};
use super::{ClientSession, Flow, cancelled, stopping, wait_cancelled};
use crate::backend::{LOGICAL, READING, is_logical};
use crate::codec::reply::{AUTHENTICATION_OK, backend_key, parameter_status, ready_for_query};
use crate::codec::startup::Startup;
use crate::config::ATTACH_DEADLINE;
use crate::door::{LoginFailure, Opening, Visitor};
use crate::gate::{LocalSession, throttled};
use crate::pipe::stream::Stream;
use crate::pool::PoolReply;
use crate::protocol::params::Params;
use crate::protocol::reading::report_as_standby;
use crate::protocol::restore::settings;
use crate::protocol::server_statements::notice_of;
use crate::protocol::settings::{SessionSettings, of_startup};
use crate::protocol::statement_names::StatementNames;
use crate::relay::{Relay, RelaySide};
use crate::route::{Primary, READ_SUFFIX, TEMPLATE_DATABASE, Target, locate_primary, locate_secondaries};
use crate::rpc::AdmitLogin;
use crate::session_facts::{SESSION_IDS, SessionFacts, describe_client};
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

/// Where a connection has come in.
#[derive(Clone, Copy)]
pub enum ClientPort {
    Main,
    Reads,
    /// The socket for pg_cron, with the process that called.
    Cron(UCred),
}

/// Serves one connection.
pub async fn serve(shared: Arc<ProxyContext>, client: Stream, peer: Option<SocketAddr>, port: ClientPort) {
    // Boxed, so that the large login future does not occupy memory for the whole session.
    if let Some(session) = Box::pin(begin(shared, client, peer, port)).await {
        session.run().await;
    }
}

/// None: the login failed, and any error was sent. Or it was a replication connection, which has ended.
async fn begin(
    shared: Arc<ProxyContext>,
    client: Stream,
    peer: Option<SocketAddr>,
    port: ClientPort,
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
        outcome = log_in(&shared, &mut relay, visitor, startup, port) => outcome,
        () = shared.stop.cancelled() => Err(stopping().into()),
    };
    match outcome {
        Ok(made) if is_logical(&made.parameters) => Box::pin(replication::serve(&shared, relay, made)).await,
        Ok(made) => return Some(Box::new(ClientSession::new(shared, relay, made))),
        Err(LoginFailure(error)) if error.is_empty() => {}
        Err(LoginFailure(error)) => shared.door.turn_away(relay.client, &error).await,
    }
    None
}

/// Returns whether the database's name had it.
fn take_read_suffix(startup: &mut Startup) -> bool {
    let name = startup.database.strip_suffix(READ_SUFFIX).map(str::len);
    name.inspect(|length| startup.database.truncate(*length)).is_some()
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
    mut startup: Startup,
    port: ClientPort,
) -> Result<super::LoginResult, LoginFailure> {
    let is_reading = take_read_suffix(&mut startup) || matches!(port, ClientPort::Reads);
    if is_reading && startup.is_logical {
        let error = SqlError::not_supported("a replication connection cannot be a reading session").fatal();
        return Err(error
            .hint(format!("Connect to the client port, without {READ_SUFFIX} in the database name."))
            .into());
    }
    if is_reading {
        relay.handle.set_reading();
    }
    let Authenticated { target, defaults, operator, grant, proof, mut greeting } = match port {
        ClientPort::Cron(caller) => Box::pin(authenticate_cron_job(shared, caller, &startup)).await?,
        ClientPort::Main | ClientPort::Reads => authenticate(shared, relay, &mut visitor, &startup).await?,
    };
    let mut facts = describe(&target, &visitor, &startup);
    drop(visitor);
    relay.handle.set_client(|| describe_client(&target.user, None, &startup.parameters));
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
    let map = shared.map.borrow().clone();
    let secondaries = || locate_secondaries(&map, target.database);
    let place = locate_primary(&map, target.database);
    let entry = shared.sessions.register(facts, &relay.handle, place, grant.is_some(), secondaries);
    drop(map);
    // After the registration, so that either this check or the registry sees a new suspension.
    if grant.is_none() {
        check_suspension(&shared.map.borrow(), target.server)?;
    }
    let counted = shared.gates.sessions.begin(target.database);
    if operator.is_some() {
        counted.admitted();
    }

    let is_pooled = shared.pools(&target) && operator.is_none() && !startup.is_logical;
    let slot = Arc::clone(&relay.handle);
    // A pooled backend receives startup parameters as ordinary settings.
    let (mut parameters, mut start) = match is_pooled {
        true => of_startup(&startup.parameters),
        false => (startup.parameters.clone(), SessionSettings::default()),
    };
    if startup.is_logical {
        parameters.push((LOGICAL.0.to_owned(), LOGICAL.1.to_owned()));
    }
    if is_reading {
        READING.iter().for_each(|(name, _)| start.remove(name.as_bytes()));
        parameters.extend(READING.map(|(name, value)| (name.to_owned(), value.to_owned())));
    }
    let mut member =
        is_pooled.then(|| PoolMember::new(shared.pools.key(&target, &parameters, &defaults), &slot));
    let request = EntryRequest {
        target: &target,
        parameters: &parameters,
        start: &start,
        counted: operator.is_none().then_some(&counted),
    };
    let mut may_defer = proof.as_ref();
    let entered = loop {
        if let Some(params) = greeting.take() {
            break Entered::Deferred(params);
        }
        slot.set_may_defer_login(may_defer.is_some());
        tokio::select! {
            biased;
            () = shared.until_asleep(target.database, true), if may_defer.is_some() => {}
            entered = enter(shared, relay, member.as_mut(), &request) => break entered?,
        }
        if let Some(proof) = may_defer.take() {
            greeting = Box::pin(greeting_of_sleeper(shared, &target, &startup, proof)).await;
        }
    };
    slot.set_may_defer_login(false);
    let deferred = proof.filter(|_| matches!(entered, Entered::Deferred(_))).map(Box::new);
    let mut out = AUTHENTICATION_OK.to_vec();
    // A backend that is attached on demand has no process id yet.
    let made_up_pid = (rand::random::<u32>() >> 1) as i32;
    let (pid, primary, attached) = match entered {
        Entered::Throttled(verdict) => {
            drop((permit, entry, counted));
            let _ = timeout(THROTTLED_PAUSE, relay.client_gone()).await;
            return Err(throttled(&verdict).into());
        }
        Entered::Deferred(params) => {
            relay.params.current = params;
            (made_up_pid, Primary::new(Default::default(), Default::default(), Default::default()), None)
        }
        Entered::Welcomed(params, primary) => {
            relay.params.current = params;
            (made_up_pid, primary, None)
        }
        Entered::Attached(mut attached) => {
            start_with(&mut attached, &start).await?;
            for (name, value) in &attached.answer.params {
                relay.params.current.set(name, value);
            }
            if let Some(member) = &member {
                member.key.welcomes(&start, &relay.params.current);
            }
            out.extend_from_slice(&attached.answer.notices);
            (attached.answer.pid, attached.primary, Some(*attached))
        }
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
    if is_reading {
        report_as_standby(&mut relay.params.current);
    }
    relay.params.current.intern();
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
    Ok(super::LoginResult {
        target,
        parameters,
        primary,
        key,
        entry,
        permit: (permit, counted),
        member,
        deferred,
    })
}

struct EntryRequest<'a> {
    target: &'a Target,
    parameters: &'a [(String, String)],
    start: &'a SessionSettings,
    /// `None` for a superuser, whom the database's limits do not concern.
    counted: Option<&'a LocalSession>,
}

/// Where a login gets its ParameterStatus values, unless it is throttled.
enum Entered {
    Throttled(Verdict),
    /// From the map, because the database sleeps.
    Deferred(Params),
    /// From an earlier login to the same pool.
    Welcomed(Params, Primary),
    Attached(Box<Attached>),
}

/// Makes the steps of a login that need the primary.
async fn enter(
    shared: &ProxyContext,
    relay: &mut Relay,
    member: Option<&mut PoolMember>,
    request: &EntryRequest<'_>,
) -> Result<Entered, LoginFailure> {
    let EntryRequest { target, parameters, start, counted } = *request;
    let slot = Arc::clone(&relay.handle);
    if let Some(counted) = counted {
        let verdict = tokio::select! {
            biased;
            verdict = count_at_gate(shared, target, &slot, counted) => verdict?,
            () = relay.client_gone() => return Err(LoginFailure(Vec::new())),
        };
        if let Some(verdict) = verdict {
            return Ok(Entered::Throttled(verdict));
        }
    }
    let until = Instant::now() + shared.config.hold;
    if is_logical(parameters) {
        tokio::select! {
            ready = replication::wait_for_slots(shared, target, until) => ready?,
            () = relay.client_gone() => return Err(LoginFailure(Vec::new())),
        }
    }
    if let Some(params) = member.as_ref().and_then(|member| member.key.welcome(start)) {
        let primary = PrimaryWatcher::for_session(shared, &slot, target, until).primary().await?;
        return Ok(Entered::Welcomed(params, primary));
    }
    let _waits = slot.waiting();
    let mut attaching = pin!(first_server(shared, member, &slot, target, parameters, until));
    tokio::select! {
        attached = &mut attaching => Ok(Entered::Attached(Box::new(attached?))),
        () = relay.client_gone() => {
            // Keep the pool permit while the backend starts.
            let _ = timeout(ATTACH_DEADLINE, attaching).await;
            Err(LoginFailure(Vec::new()))
        }
    }
}

impl ClientSession {
    /// Wakes the database for the first request, and makes the checks that the login has left out while it slept.
    pub(super) async fn finish_login(&mut self) -> Flow {
        let Some(proof) = self.deferred.as_deref() else { return Flow::Continue };
        let shared = &*self.shared;
        let target = &self.target;
        let counted = &self._permit.1;
        let slot = Arc::clone(&self.relay.handle);
        let began = boot_now();
        let _waits = slot.waiting();
        self.relay.note_waiting_statement();
        let checking = async {
            PrimaryWatcher::for_session(shared, &slot, target, Instant::now() + shared.config.hold)
                .primary()
                .await?;
            let defaults = check_deferred_login(shared, target, &slot, proof).await?;
            let verdict = count_at_gate(shared, target, &slot, counted).await?;
            verdict.map_or(Ok(defaults), |verdict| Err(throttled(&verdict).fatal()))
        };
        let checked = tokio::select! {
            checked = checking => checked,
            () = self.relay.client_gone() => return Flow::End,
            () = wait_cancelled(&slot) => Err(cancelled()),
            () = shared.stop.cancelled() => Err(stopping()),
        };
        let defaults = match checked {
            Ok(defaults) => defaults,
            Err(error) => return self.denied(error.into()).await,
        };
        if let Some(member) = &mut self.member {
            member.key = self.shared.pools.key(&self.target, &self.parameters, &defaults);
        }
        if let Some(meter) = &self.relay.meter {
            meter.on_wait(began, boot_now());
        }
        self.deferred = None;
        Flow::Continue
    }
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
    let mut place = match shared.request_permit(slot, target, member) {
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
    slot: &SessionHandle,
    counted: &LocalSession,
) -> Result<Option<Verdict>, SqlError> {
    let question = |_| AdmitLogin { database: target.database, session: counted.id() };
    let read = |admitted: Result<(), Verdict>| Some(admitted.err());
    let until = Instant::now() + shared.config.hold;
    let verdict = PrimaryWatcher::for_session(shared, slot, target, until).ask(question, read).await?;
    if verdict.is_none() {
        counted.admitted();
    }
    Ok(verdict)
}
