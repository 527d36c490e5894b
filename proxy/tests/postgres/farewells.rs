//! Connections end with PostgreSQL's own message and a TLS `close_notify`.
use crate::common::raw::{RawClient, startup};
use crate::common::*;
use quorate_model::NodeId;
use quorate_proxy::ClientTls;
use quorate_transport::authority::Authority;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName};
use std::sync::Arc;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// A cluster with TLS, and a matching client connector.
struct Secure {
    cluster: Cluster,
    connector: TlsConnector,
}

impl Secure {
    async fn start() -> Secure {
        let directory = tempfile::tempdir().unwrap();
        let file = |name: &str| directory.path().join(name);
        Authority::create(&file("ca")).unwrap().issue(NodeId(1), directory.path()).unwrap();
        let tls = ClientTls::load(&file("node.pem"), &file("node.key")).unwrap();
        let cluster = Cluster::with(|c| c.door.tls = Some(Arc::clone(&tls))).await;
        let mut roots = rustls::RootCertStore::empty();
        for certificate in CertificateDer::pem_file_iter(file("ca.pem")).unwrap() {
            roots.add(certificate.unwrap()).unwrap();
        }
        let mut config = rustls::ClientConfig::builder_with_provider(Arc::new(
            rustls::crypto::aws_lc_rs::default_provider(),
        ))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
        config.alpn_protocols = vec![b"postgresql".to_vec()];
        Secure { cluster, connector: TlsConnector::from(Arc::new(config)) }
    }

    async fn connect(&self, node: usize) -> RawClient<TlsStream<TcpStream>> {
        self.cluster.until_catalog_read().await;
        let tcp = TcpStream::connect(self.cluster.nodes[node - 1].proxy.address()).await.unwrap();
        let name = ServerName::try_from("n1.quorate").unwrap();
        RawClient(self.connector.connect(name, tcp).await.unwrap())
    }

    async fn log_in(&self, node: usize) -> RawClient<TlsStream<TcpStream>> {
        let mut client = self.connect(node).await;
        client.authenticate(&startup(0, &[])).await;
        client.until_ready().await;
        client
    }
}

/// Reads to EOF. Fails if a TLS stream ends without `close_notify`.
async fn read_to_eof(client: &mut RawClient<impl AsyncReadExt + Unpin>) -> Vec<u8> {
    let mut rest = Vec::new();
    soon(client.0.read_to_end(&mut rest)).await.expect("an end that was announced");
    rest
}

const HELD: &[u8] = b"create temp table mine (a int)\0";
/// Terminates the role's other sessions, which a tenant may do.
const TERMINATE: &str = "select pg_terminate_backend(pid) from pg_stat_activity \
     where usename = 'demo' and pid <> pg_backend_pid()";

#[tokio::test(flavor = "multi_thread")]
async fn a_terminated_session_gets_the_error_of_postgres() {
    let secure = Secure::start().await;
    for (held, terminate) in [
        (HELD, Some(TERMINATE)),
        (b"create temp table mine (a int); set idle_session_timeout = '300ms'\0", None),
    ] {
        let postgres = Postgres::start().await;
        secure.cluster.open(1, &postgres);
        let mut direct = RawClient::direct(&postgres).await;
        let mut clients = [secure.log_in(1).await, secure.log_in(2).await];
        direct.send(b'Q', held).await;
        direct.until_ready().await;
        for client in &mut clients {
            client.send(b'Q', held).await;
            client.until_ready().await;
        }
        if let Some(sql) = terminate {
            until_state_queried(&postgres, 2).await;
            let tenant = soon(secure.cluster.connect(2)).await;
            let ended = soon(tenant.query(sql, &[])).await.unwrap();
            assert_eq!(ended.len(), 3);
        }
        let expected = read_to_eof(&mut direct).await;
        assert_eq!(expected[0], b'E');
        for client in &mut clients {
            let reply = read_to_eof(client).await;
            let (reply, expected) =
                (String::from_utf8_lossy(&reply[5..]), String::from_utf8_lossy(&expected[5..]));
            // If the session could otherwise have moved, the proxy adds why it did not.
            let added = reply.strip_prefix(expected.trim_end_matches('\0')).expect("PostgreSQL's words");
            assert_eq!(added.contains("cannot be moved: the temporary object \"mine\""), terminate.is_some());
            assert!(terminate.is_some() || reply == expected, "{reply}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backend_crash_is_reported_as_by_postgres() {
    let secure = Secure::start().await;
    let postgres = Postgres::start().await;
    secure.cluster.open(1, &postgres);
    let mut direct = RawClient::direct(&postgres).await;
    let mut clients = [secure.log_in(1).await, secure.log_in(2).await];
    for client in &mut clients {
        client.send(b'Q', HELD).await;
        client.until_ready().await;
    }
    // A backend that is interrupted while it sends omits the warning, so the state queries must finish first.
    until_state_queried(&postgres, 2).await;
    let victim = postgres.admin().await;
    let pid = number(&victim, "select pg_backend_pid()").await.unwrap();
    let pid = rustix::process::Pid::from_raw(pid as i32).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::KILL).unwrap();
    let expected = read_to_eof(&mut direct).await;
    assert!(expected[0] == b'N' && expected.windows(5).any(|w| w == b"57P02"), "it has crashed");
    for client in &mut clients {
        let reply = read_to_eof(client).await;
        let error = reply.strip_prefix(&expected[..]).unwrap_or_else(|| {
            let [reply, expected] = [&reply, &expected].map(|text| String::from_utf8_lossy(text));
            panic!("{reply} is not what PostgreSQL said: {expected}")
        });
        let error = String::from_utf8_lossy(error).into_owned();
        assert!(error.starts_with('E') && error.contains("FATAL") && error.contains("57P02"), "{error}");
        assert!(error.contains("crash of another server process") && error.contains("temporary"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_closing_client_receives_close_notify() {
    use tokio::io::AsyncWriteExt;
    let secure = Secure::start().await;
    let postgres = Postgres::start().await;
    secure.cluster.open(1, &postgres);
    for node in [1, 2] {
        let mut says_so = secure.log_in(node).await;
        says_so.send(b'X', b"").await;
        assert_eq!(read_to_eof(&mut says_so).await, b"");
        let mut closes = secure.log_in(node).await;
        closes.send(b'Q', b"select 40 + 2\0").await;
        closes.0.shutdown().await.unwrap();
        assert!(read_to_eof(&mut closes).await.windows(2).any(|w| w == b"42"));
        // A cancelling client waits for EOF too.
        let mut cancels = secure.connect(node).await;
        let request = quorate_proxy::codec::startup::cancel_request(1, &[0; 4]);
        cancels.0.write_all(&request).await.unwrap();
        assert_eq!(read_to_eof(&mut cancels).await, b"");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_that_moves_does_not_see_the_warning_of_an_immediate_shutdown() {
    let (mut first, second) = (Postgres::start().await, Postgres::start().await);
    let cluster = Cluster::start().await;
    cluster.open(1, &first);
    let mut direct = RawClient::direct(&first).await;
    let mut clients = [RawClient::log_in(&cluster, 1).await, RawClient::log_in(&cluster, 2).await];
    // A backend that is interrupted while it sends omits the warning.
    let admin = first.admin().await;
    let busy = "select count(*) from pg_stat_activity \
        where usename = 'demo' and wait_event is distinct from 'ClientRead'";
    until("the backends are idle", async || number(&admin, busy).await.unwrap() == 0).await;
    first.stop_immediately();
    let warning = read_to_eof(&mut direct).await;
    assert!(warning[0] == b'N' && warning.windows(5).any(|w| w == b"57P01"));
    fail_over(&cluster, 2, &second, true).await;
    for client in &mut clients {
        client.send(b'Q', b"select 1\0").await;
        let messages = client.messages_until_ready().await;
        assert!(messages.iter().all(|(tag, _)| *tag != b'N'), "{messages:?}");
    }
}
