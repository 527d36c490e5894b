//! Those who have not logged in keep nobody out, and rules for TLS hold at both ports.

use super::{OTHER_DATABASE, second_tenant, three_nodes};
use anyhow::{Context, ensure};
use bytes::BytesMut;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::sql::{error_text, expect_sqlstate};
use quorate_integration::{
    AdminClient, Cluster, DEMO_DATABASE, Endpoint, driver, nemesis, wait, with_cluster,
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

pub const STRANGER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
pub const BALANCER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 9);
const LOGIN_S: u64 = 8;
const STORM: usize = 2_000;
/// Connections that may be logging in at the admin port at once.
const ADMIN_PLACES: usize = 256;

/// How a client reaches a port.
#[derive(Clone, Copy)]
pub enum Approach {
    From(Ipv4Addr),
    /// The address is only named in the balancer's header.
    Balanced([u8; 4]),
}

impl Approach {
    pub async fn open(self, port: u16) -> anyhow::Result<TcpStream> {
        let socket = TcpSocket::new_v4()?;
        socket.bind((if let Approach::From(address) = self { address } else { BALANCER }, 0).into())?;
        let mut stream = socket.connect((Ipv4Addr::LOCALHOST, port).into()).await?;
        if let Approach::Balanced(client) = self {
            let head = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c";
            stream.write_all(&[&head[..], &client, &BALANCER.octets(), &[1, 1, 2, 2]].concat()).await?;
        }
        Ok(stream)
    }

    pub async fn log_in(self, at: &Endpoint) -> Result<(), tokio_postgres::Error> {
        let config: tokio_postgres::Config = at.url().parse()?;
        config.connect_raw(self.open(at.port).await.unwrap(), tokio_postgres::NoTls).await.map(drop)
    }
}

fn startup(at: &Endpoint) -> BytesMut {
    let (mut packet, names) = (BytesMut::new(), [("user", &*at.user), ("database", &*at.database)]);
    postgres_protocol::message::frontend::startup_message(names, &mut packet).unwrap();
    packet
}

fn allow_many_sockets() -> anyhow::Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    Ok(setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?)
}

#[test]
#[ignore = "make test-all"]
fn silent_slow_and_unencrypted_strangers_are_turned_away_and_nobody_else() {
    with_cluster(three_nodes(), async |cluster| {
        allow_many_sockets()?;
        let (balancers, login_s) = (format!("[\"{BALANCER}\"]"), LOGIN_S.to_string());
        cluster.configure(&[("balancers", &balancers), ("login_s", &login_s), ("workers", "1")]).await?;
        cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let node = cluster.node("n1")?;
        let (app, admin) = (node.app(), AdminClient::endpoint(node.admin));
        let silent_at_http = async {
            let mut stream = Approach::From(STRANGER).open(node.http).await?;
            timeout(HEAL_LIMIT, stream.read_to_end(&mut Vec::new()))
                .await
                .map(drop)
                .context("the http port waits for ever")
        };
        tokio::try_join!(dawdle(app.clone()), dawdle(admin.clone()), silent_at_http)?;
        tls_rules(cluster, &app, &admin).await?;
        guessed_cancels(&app).await?;
        has_own_key(cluster, node.client).await?;
        for (at, places) in [(&app, 2_048), (&admin, ADMIN_PLACES)] {
            crowd(at, places, Approach::From(STRANGER), Approach::From(Ipv4Addr::LOCALHOST)).await?;
            crowd(at, places, Approach::Balanced([192, 0, 2, 1]), Approach::Balanced([192, 0, 2, 2])).await?;
            expect_sqlstate(
                Approach::From(BALANCER).log_in(at).await,
                "08P01",
                "a balancer without a header",
            )?;

            ensure!(!super::logged(cluster, "n1", "without a PROXY header")?.is_empty());

            // Whatever the node took of this would be in its memory, or in the kernel's buffers.
            let mut stream = Approach::From(STRANGER).open(at.port).await?;
            stream.write_all(&[&startup(at)[..], b"Q\x3f\0\0\0"].concat()).await?;
            let taken = timeout(HEAL_LIMIT, stream.write_all(&vec![b' '; 64 << 20])).await?;
            ensure!(taken.is_err(), "port {} has read a large query before the login", at.port);
        }
        Ok(())
    });
}

/// The checks that wait for no time limit. n1 must trust [`BALANCER`].
pub async fn are_turned_away_at_once(cluster: &Cluster) -> anyhow::Result<()> {
    let node = cluster.node("n1")?;
    let (app, admin) = (node.app(), AdminClient::endpoint(node.admin));
    tls_rules(cluster, &app, &admin).await?;
    has_own_key(cluster, node.client).await?;
    crowd(&admin, ADMIN_PLACES, Approach::From(STRANGER), Approach::From(Ipv4Addr::LOCALHOST)).await
}

/// Sends a byte a second, so that no single step is late.
async fn dawdle(at: Endpoint) -> anyhow::Result<()> {
    let (mut stream, mut said) = (Approach::From(STRANGER).open(at.port).await?, Vec::new());
    for byte in startup(&at) {
        stream.write_all(&[byte]).await?;
        if timeout(Duration::from_secs(1), stream.read_to_end(&mut said)).await.is_ok() {
            break;
        }
    }
    let said = String::from_utf8_lossy(&said);
    ensure!(said.contains("the login took too long"), "port {}: {said:?}", at.port);
    Ok(())
}

async fn crowd(at: &Endpoint, places: usize, silent: Approach, honest: Approach) -> anyhow::Result<()> {
    let mut held = Vec::new();
    for _ in 0..places + 50 {
        held.push(silent.open(at.port).await?);
    }
    let is_crowded_out = |stream: &TcpStream| {
        let mut said = [0; 200];
        stream.try_read(&mut said).is_ok() && String::from_utf8_lossy(&said).contains("53300")
    };
    wait::until_true("all places are taken", HEAL_LIMIT, || held.iter().any(is_crowded_out)).await?;
    honest.log_in(at).await.map_err(|error| anyhow::anyhow!("port {}: {}", at.port, error_text(&error)))
}

async fn guessed_cancels(at: &Endpoint) -> anyhow::Result<()> {
    for guess in 0..1_000 {
        let (mut stream, mut packet) = (Approach::From(STRANGER).open(at.port).await?, BytesMut::new());
        postgres_protocol::message::frontend::cancel_request(1, guess, &mut packet);
        stream.write_all(&packet).await?;
        stream.read_to_end(&mut Vec::new()).await?;
    }
    let session = at.session().await?;
    for (address, has_effect) in [(STRANGER, false), (Ipv4Addr::LOCALHOST, true)] {
        let cancelling = async {
            loop {
                sleep(Duration::from_millis(200)).await;
                let stream = Approach::From(address).open(at.port).await.unwrap();
                session.client.cancel_token().cancel_query_raw(stream, tokio_postgres::NoTls).await.unwrap();
            }
        };
        let sleeping = if has_effect { "SELECT pg_sleep(60)" } else { "SELECT pg_sleep(1)" };
        let outcome =
            tokio::select! { outcome = session.value(sleeping) => outcome, never = cancelling => never };
        ensure!(outcome.is_err() == has_effect, "the right key from {address}: {outcome:?}");
    }
    Ok(())
}

/// Clients are shown a certificate of the cluster's authority, for another key than the node's.
async fn has_own_key(cluster: &Cluster, port: u16) -> anyhow::Result<()> {
    let mut shell = tokio::process::Command::new("sh");
    shell.current_dir(cluster.demo_dir().join("n1/tls")).arg("-ec").arg(format!(
        "shown=$(openssl s_client -starttls postgres -connect 127.0.0.1:{port} -CAfile ca.pem -verify_return_error)
         key=$(echo \"$shown\" | openssl x509 -noout -pubkey)
         test \"$key\" != \"$(openssl x509 -in node.pem -noout -pubkey)\""
    ));
    let said = driver::run(shell, "", HEAL_LIMIT).await?;
    ensure!(said.success, "{said:?}");
    Ok(())
}

async fn tls_rules(cluster: &Cluster, app: &Endpoint, admin: &Endpoint) -> anyhow::Result<()> {
    let orders = AdminClient::open([cluster.node("n1")?]).await?;
    // Each rule is then in this node's map.
    let order = async |statement: &str| orders.rows(&format!("{statement}; SHOW SERVERS")).await.map(drop);
    let (near, far) = (Approach::From(Ipv4Addr::LOCALHOST), Approach::Balanced([192, 0, 2, 7]));
    let psql = async |at: &Endpoint, options: &str| {
        driver::psql(&format!("{}?sslmode=require&{options}", at.url()), "SELECT 1;", HEAL_LIMIT).await
    };
    for at in [app, admin] {
        near.log_in(at).await?;
        expect_sqlstate(far.log_in(at).await, "28000", "a remote client of a new cluster without TLS")?;
    }
    order("ALTER SERVER demo SET tls = 'required'").await?;
    expect_sqlstate(near.log_in(app).await, "28000", "a server that requires TLS")?;
    near.log_in(admin).await?;
    ensure!(psql(app, "channel_binding=disable").await?.success);
    order("ALTER SERVER demo RESET tls; ALTER CLUSTER SET tls = 'bound'").await?;
    for at in [app, admin] {
        let (bound, unbound) =
            (psql(at, "channel_binding=require").await?, psql(at, "channel_binding=disable").await?);
        ensure!(
            bound.success && unbound.err.contains("channel binding is required"),
            "{bound:?} {unbound:?}"
        );
    }
    order("ALTER CLUSTER SET tls = 'optional'").await?;
    Ok(far.log_in(app).await?)
}

#[test]
#[ignore = "make test-all"]
fn clients_that_besiege_a_hung_database_hold_up_no_failover() {
    with_cluster(three_nodes(), async |cluster| {
        allow_many_sockets()?;
        let other = second_tenant(cluster).await?;
        for clients in [0, STORM] {
            let hung = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
            let killed = cluster.wait_healthy(OTHER_DATABASE, 3, HEAL_LIMIT).await?;
            let entry = cluster.others(&hung.primary()?.node)[0].app().with_database(DEMO_DATABASE);
            let sessions = [entry.session().await?, other.session().await?];
            let admin = cluster.admin().await?;
            let (known, nodes) = (admin.rows("SHOW EVENTS").await?.len(), admin.nodes().await?);
            let (attempts, mut storm) = (Arc::new(AtomicUsize::new(0)), JoinSet::new());
            for client in 0..clients {
                storm.spawn(besiege(entry.clone(), Duration::from_millis(client as u64), attempts.clone()));
            }
            wait::until_true("the storm", HEAL_LIMIT, || attempts.load(Ordering::Relaxed) >= clients).await?;

            let (fault, began) = (nemesis::stop_instances([hung.primary()?])?, Instant::now());
            nemesis::kill_postmaster(killed.primary()?)?;
            let writes = sessions.iter().map(async |session| {
                let write = async || Ok(session.run("SELECT pg_logical_emit_message(true, '', '')").await);
                wait::until("a commit", HEAL_LIMIT, write).await.map(|()| began.elapsed())
            });
            let took = futures::future::try_join_all(writes).await?;
            eprintln!("{clients} clients: the hung and the killed database commit after {took:.2?}");
            storm.shutdown().await;
            let _ = fault.undo();

            cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
            let events = admin.rows("SHOW EVENTS").await?.split_off(known);
            let elections = events
                .iter()
                .filter(|e| e.text("event").is_ok_and(|e| e == "failover" || e == "re-election"));
            ensure!(elections.count() == 2, "other elections than the two failovers: {events:?}");
            let rafts = admin.nodes().await?.into_iter().map(|node| node.raft);
            ensure!(rafts.eq(nodes.into_iter().map(|node| node.raft)), "the map has another leader");
        }
        Ok(())
    });
}

/// Asks for a login every two seconds, and waits that long for its first answer.
async fn besiege(at: Endpoint, delay: Duration, attempts: Arc<AtomicUsize>) {
    sleep(delay).await;
    loop {
        let attempt = async {
            let mut stream = Approach::From(STRANGER).open(at.port).await?;
            stream.write_all(&startup(&at)).await?;
            attempts.fetch_add(1, Ordering::Relaxed);
            anyhow::Ok(stream.read_u8().await?)
        };
        let period = Duration::from_millis(STORM as u64);
        let _ = tokio::join!(timeout(period, attempt), sleep(period));
    }
}
