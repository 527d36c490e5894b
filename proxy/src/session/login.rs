//! Login: routing, admission, authentication and the first backend.

use super::ClientSession;
use super::attach::Attached;
use super::context::ProxyContext;
use super::pooling::PoolMember;
use super::primary_watcher::{ClientError, PrimaryWatcher};
use super::restore::{RestoreError, restore};
use super::startup::{self, Greeting, end, greet};
use crate::certificate::needs_password;
use crate::codec::header::{HEADER_BYTES, c_string};
use crate::codec::reply::{
    AUTHENTICATION_OK, ErrorReply, authentication, backend_key, negotiate_version, parameter_status,
    ready_for_query,
};
use crate::codec::startup::{NEWEST_MINOR, Startup};
use crate::config::{ATTACH_DEADLINE, LOGIN_DEADLINE, MAX_SASL_BYTES};
use crate::gate::queries::RoleRecord;
use crate::pipe::stream::Stream;
use crate::pool::PoolReply;
use crate::protocol::guard::refusal;
use crate::protocol::restore::settings;
use crate::protocol::settings::{SessionSettings, of_startup};
use crate::protocol::statement_names::StatementNames;
use crate::relay::{Relay, RelaySide};
use crate::route::{Target, locate_primary, route, server_of_host};
use crate::rpc::{ProxyRequest, ProxyResponse};
use crate::scram::{ChannelBindingMode, Exchange, MECHANISM, MECHANISM_PLUS, ScramError, ScramVerifier};
use crate::session_handle::SessionHandle;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quorate_clock::boot_now;
use quorate_model::Release;
use rustls::pki_types::UnixTime;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout, timeout_at};

/// Bytes of the server's nonce, before base64; as PostgreSQL.
const NONCE_BYTES: usize = 18;

const SASL: u32 = 10;
const SASL_CONTINUE: u32 = 11;
const SASL_FINAL: u32 = 12;

/// A login that does not become a session.
enum Refusal {
    /// The client left.
    Gone,
    /// The ErrorResponse to send.
    Error(Vec<u8>),
    /// The same after [`THROTTLED_PAUSE`].
    Throttled(Vec<u8>),
}

/// A client that tries again at once would cost the node as much as one that is let in.
const THROTTLED_PAUSE: Duration = Duration::from_millis(500);

impl From<ErrorReply> for Refusal {
    fn from(reply: ErrorReply) -> Self {
        Refusal::Error(reply.bytes())
    }
}

impl From<ClientError> for Refusal {
    fn from(denied: ClientError) -> Self {
        Refusal::Error(denied.fatal())
    }
}

impl From<std::io::Error> for Refusal {
    fn from(_: std::io::Error) -> Self {
        Refusal::Gone
    }
}

/// Serves one connection. `login` limits concurrent logins.
pub async fn serve(
    shared: Arc<ProxyContext>,
    client: Stream,
    address: Option<IpAddr>,
    login: OwnedSemaphorePermit,
) {
    // Boxed, so that the large login future does not occupy memory for the whole session.
    if let Some(session) = Box::pin(begin(shared, client, address, login)).await {
        session.run().await;
    }
}

/// None: the login failed, and any error was sent.
async fn begin(
    shared: Arc<ProxyContext>,
    client: Stream,
    address: Option<IpAddr>,
    login: OwnedSemaphorePermit,
) -> Option<Box<ClientSession>> {
    let Greeting { stream, startup, channel } = greet(&shared, client).await?;
    // The relay reads ahead, so the client's stream is in it from here on.
    let slot = Arc::new(SessionHandle::default());
    let mut relay = Relay::new(RelaySide::Entry, stream, slot);
    let outcome = tokio::select! {
        outcome = log_in(&shared, &mut relay, address, startup, &channel) => outcome,
        () = shared.stop.cancelled() => Err(super::stopping().into()),
    };
    drop((login, channel));
    match outcome {
        Ok(made) => Some(Box::new(ClientSession::new(shared, relay, made))),
        Err(Refusal::Gone) => None,
        Err(Refusal::Error(error)) => {
            end(relay.client, &error).await;
            None
        }
        Err(Refusal::Throttled(error)) => {
            let _ = timeout(THROTTLED_PAUSE, relay.client_gone()).await;
            end(relay.client, &error).await;
            None
        }
    }
}

async fn log_in(
    shared: &Arc<ProxyContext>,
    relay: &mut Relay,
    address: Option<IpAddr>,
    startup: Startup,
    channel: &startup::ClientChannel,
) -> Result<super::LoginResult, Refusal> {
    if startup.needs_negotiation() {
        let mut out = Vec::new();
        negotiate_version(&mut out, startup.minor.min(NEWEST_MINOR), &startup.unknown_options);
        relay.client.write_all(&out).await?;
    }
    let target = admissible(shared, address, &startup, channel)?;
    shared.logins.admit(target.server, Duration::from_nanos(boot_now())).map_err(|too_fast| {
        let wait = too_fast.wait.as_millis() + 1;
        ErrorReply::fatal(too_fast.sqlstate(), too_fast.to_string()).hint(format!(
            "Retry after {wait} milliseconds, and keep connections open instead of making new ones."
        ))
    })?;
    let permit = shared.admission.admit(target.server).map_err(|full| {
        ErrorReply::fatal(full.sqlstate(), format!("too many connections for {}", full.scope))
            .detail(format!("The limit is {} sessions.", full.limit))
            .hint("Close idle connections or retry later.")
    })?;
    let needs_password = check_certificate(shared, &target, channel)?;
    let until = Instant::now() + shared.config.hold;
    let counted = shared.gates.sessions.begin(target.database);
    let record = tokio::select! {
        record = role(shared, &target, counted.id(), until) => record?,
        () = relay.client_gone() => return Err(Refusal::Gone),
    };
    counted.admitted();
    let refused = record.as_ref().and_then(|record| refused_by_role(record, &target));
    let defaults = record.as_ref().map(|record| record.settings.clone()).unwrap_or_default();
    if needs_password {
        authenticate(relay, &target, record, channel.end_point.as_deref()).await?;
    } else if record.is_none() {
        let message = format!("role \"{}\" does not exist", target.user);
        return Err(ErrorReply::fatal("28000", message).into());
    }
    if let Some(refused) = refused {
        return Err(refused.into());
    }

    let until = Instant::now() + shared.config.hold;
    let entry = shared.sessions.register(
        target.database,
        &relay.handle,
        locate_primary(&shared.map.borrow(), target.database),
    );
    let slot = Arc::clone(&relay.handle);
    // A pooled backend receives startup parameters as ordinary settings.
    let (parameters, start) = match shared.pools(&target) {
        true => of_startup(&startup.parameters),
        false => (startup.parameters.clone(), SessionSettings::default()),
    };
    let mut member = shared
        .pools(&target)
        .then(|| PoolMember::new(shared.pools.key(&target, &parameters, &defaults), &slot));
    let mut out = AUTHENTICATION_OK.to_vec();
    let welcome = member.as_ref().and_then(|member| member.key.welcome(&start));
    let (pid, primary, attached) = if let Some(params) = welcome {
        // The backend is attached on demand, so the process id is made up.
        relay.params.current = params;
        let primary = PrimaryWatcher::new(shared, &target, until).primary().await?;
        ((rand::random::<u32>() >> 1) as i32, primary, None)
    } else {
        let mut attached = {
            let first = first_server(shared, member.as_mut(), &slot, &target, &parameters, until);
            let mut attaching = pin!(first);
            tokio::select! {
                attached = &mut attaching => attached?,
                () = relay.client_gone() => {
                    // Keep the pool permit while the backend starts.
                    let _ = timeout(ATTACH_DEADLINE, attaching).await;
                    return Err(Refusal::Gone);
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
async fn start_with(attached: &mut Attached, start: &SessionSettings) -> Result<(), ErrorReply> {
    let mut all = Vec::new();
    settings(&start.missing_at(&SessionSettings::default()).unwrap_or_default(), &mut all);
    match restore(&mut attached.server.stream, &mut attached.answer, &all).await {
        Ok(_) => Ok(()),
        Err(RestoreError::Refused { why, .. }) => Err(ErrorReply::fatal("22023", why)),
        Err(RestoreError::Lost) => {
            Err(ErrorReply::fatal("57P03", "the server was lost while the session began")
                .hint("Connect again."))
        }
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
        ErrorReply::fatal("53300", "the pool of this database on this node is in use")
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

/// PostgreSQL's login errors for this role.
fn refused_by_role(record: &RoleRecord, target: &Target) -> Option<ErrorReply> {
    if !record.may_log_in {
        let message = format!("role \"{}\" is not permitted to log in", target.user);
        return Some(ErrorReply::fatal("28000", message).hint("ALTER ROLE … LOGIN permits it."));
    }
    if !record.may_connect {
        let message = format!("permission denied for database \"{}\"", target.name);
        return Some(ErrorReply::fatal("42501", message).detail("User does not have CONNECT privilege."));
    }
    None
}

/// The checks that need no database query.
fn admissible(
    shared: &ProxyContext,
    address: Option<IpAddr>,
    startup: &Startup,
    channel: &startup::ClientChannel,
) -> Result<Target, ErrorReply> {
    if startup.replication {
        return Err(ErrorReply::fatal("0A000", "replication connections are not available to clients")
            .detail("Copies of a database are made and fed by the cluster itself.")
            .hint("Connect without the replication parameter."));
    }
    if startup.parameters.iter().any(|(n, v)| crate::sql::guard::refuses_parameter(n, v)) {
        return Err(refusal("FATAL"));
    }
    let map = shared.map.borrow();
    let server = channel.host.as_deref().and_then(|host| server_of_host(&map, host));
    let target = route(&map, &startup.user, &startup.database, server).map_err(|e| e.reply())?;
    if map.servers.get(&target.server).is_some_and(|server| !server.allow.admits(address)) {
        let from = address.map_or_else(|| "an unknown address".to_owned(), |address| address.to_string());
        return Err(ErrorReply::fatal("28000", format!("no access from {from}"))
            .detail("The logical server admits clients from the addresses of its list only.")
            .hint("Connect from another address, or change the list: ALTER SERVER s SET allow = '…' on the admin port."));
    }
    Ok(target)
}

/// Returns whether a password is needed too.
fn check_certificate(
    shared: &ProxyContext,
    target: &Target,
    channel: &startup::ClientChannel,
) -> Result<bool, ErrorReply> {
    let map = shared.map.borrow();
    let Some(server) = map.servers.get(&target.server) else { return Ok(true) };
    let (auth, ca) = (server.client_auth, &server.client_ca);
    needs_password(auth, ca, &channel.certificates, &target.user, UnixTime::now()).map_err(|bad| {
        tracing::debug!(database = %target.database, %bad, "a login was refused");
        bad.reply(&target.user)
    })
}

/// Fetches the role from the primary, whose gate applies the database's limits.
async fn role(
    shared: &ProxyContext,
    target: &Target,
    session: u64,
    until: Instant,
) -> Result<Option<RoleRecord>, Refusal> {
    let mut follow = PrimaryWatcher::new(shared, target, until);
    loop {
        let primary = follow.primary().await?;
        let (role, name) = (target.user.clone(), target.name.clone());
        let (database, is_understood) =
            (target.database, shared.map.borrow().understands(primary.node, Release::V0_5));
        let question = match is_understood {
            true => ProxyRequest::Login { database, role, name, session },
            false => ProxyRequest::Role { database, role, name },
        };
        let reply = tokio::select! {
            reply = shared.ask(primary.node, question) => reply,
            () = follow.moved(primary) => Err("the primary moved".to_owned()),
        };
        match reply {
            Ok(ProxyResponse::Role(record)) => return Ok(record),
            Ok(ProxyResponse::NotOpen(why)) | Err(why) => follow.again(why).await?,
            Ok(ProxyResponse::Throttled(verdict)) => {
                return Err(Refusal::Throttled(
                    ErrorReply { severity: "FATAL", ..(&verdict).into() }.bytes(),
                ));
            }
            Ok(ProxyResponse::Done | ProxyResponse::XactStatus(_) | ProxyResponse::Sessions(_)) => {
                follow.again("the primary's node gave no answer".to_owned()).await?
            }
        }
    }
}

/// Runs SCRAM, with channel binding if both sides support it. A missing role or password fails like a wrong
/// password.
async fn authenticate(
    relay: &mut Relay,
    target: &Target,
    record: Option<RoleRecord>,
    end_point: Option<&[u8]>,
) -> Result<(), Refusal> {
    let usable = record.filter(|r| !r.expired).and_then(|r| ScramVerifier::parse(r.password.as_deref()?));
    let verifier = usable.unwrap_or_else(|| ScramVerifier::mock(&target.mock_secret, &target.user));
    let wrong = || {
        ErrorReply::fatal("28P01", format!("password authentication failed for user \"{}\"", target.user))
            .hint("Check the user name and the password; a role has its own password in each database.")
    };
    let fail = |error: ScramError| match error {
        ScramError::WrongPassword => wrong(),
        ScramError::Downgraded | ScramError::OtherChannel => ErrorReply::fatal("28000", error.to_string())
            .detail("The client saw a different certificate than this server presented.")
            .hint("Check whether a proxy or an attacker intercepts TLS between them."),
        other => ErrorReply::fatal("08P01", other.to_string()),
    };
    let mut mechanisms = Vec::with_capacity(64);
    if end_point.is_some() {
        mechanisms.extend_from_slice(MECHANISM_PLUS);
        mechanisms.push(0);
    }
    mechanisms.extend_from_slice(MECHANISM);
    mechanisms.extend_from_slice(&[0, 0]);
    ask(&mut relay.client, SASL, &mechanisms).await?;
    let first = password_message(&mut relay.client).await?;
    let malformed = || ErrorReply::fatal("08P01", "malformed SCRAM message");
    let (mechanism, rest) = c_string(&first).ok_or_else(malformed)?;
    let channel = match end_point {
        None if mechanism == MECHANISM => ChannelBindingMode::Unbound,
        Some(_) if mechanism == MECHANISM => ChannelBindingMode::Declined,
        Some(end_point) if mechanism == MECHANISM_PLUS => ChannelBindingMode::Bound(end_point),
        _ => {
            let error =
                ErrorReply::fatal("08P01", "client selected an invalid SASL authentication mechanism");
            return Err(error.into());
        }
    };
    let (length, message) = rest.split_first_chunk::<4>().ok_or_else(malformed)?;
    if u32::from_be_bytes(*length) as usize != message.len() {
        return Err(malformed().into());
    }
    let nonce = STANDARD.encode(rand::random::<[u8; NONCE_BYTES]>());
    let (exchange, answer) = Exchange::begin(verifier, message, &nonce, channel).map_err(fail)?;
    ask(&mut relay.client, SASL_CONTINUE, answer.as_bytes()).await?;
    let last = password_message(&mut relay.client).await?;
    let proof = exchange.finish(&last).map_err(|error| {
        tracing::debug!(database = %target.database, "a login was refused");
        fail(error)
    })?;
    ask(&mut relay.client, SASL_FINAL, proof.as_bytes()).await?;
    Ok(())
}

async fn ask(client: &mut Stream, kind: u32, body: &[u8]) -> std::io::Result<()> {
    let mut out = Vec::with_capacity(128);
    authentication(&mut out, kind, body);
    client.write_all(&out).await?;
    client.flush().await
}

/// Reads one message `p`, and nothing beyond it.
async fn password_message(client: &mut Stream) -> Result<Vec<u8>, Refusal> {
    let reading = async {
        let mut header = [0; HEADER_BYTES];
        client.read_exact(&mut header).await?;
        let length = u32::from_be_bytes([header[1], header[2], header[3], header[4]]) as usize;
        if header[0] != b'p' || !(4..=MAX_SASL_BYTES).contains(&length) {
            return Err(ErrorReply::fatal("08P01", "expected SASL response").into());
        }
        let mut body = vec![0; length - 4];
        client.read_exact(&mut body).await?;
        Ok(body)
    };
    timeout(LOGIN_DEADLINE, reading)
        .await
        .unwrap_or_else(|_| Err(ErrorReply::fatal("08P01", "authentication took too long").into()))
}
