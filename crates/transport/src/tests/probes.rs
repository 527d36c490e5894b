//! Probes, and the replacement of silent connections.

use super::*;
use quorate_model::LinkFault;
use tokio::net::TcpStream;
use tokio::sync::watch;

/// Relays to `target`. Each change of the returned value silences the connections that are open.
async fn forgetful_firewall(target: String) -> (String, watch::Sender<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let forget = watch::Sender::new(());
    let changes = forget.clone();
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let mut far = TcpStream::connect(&target).await.unwrap();
            let mut forgotten = changes.subscribe();
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    _ = forgotten.changed() => std::future::pending::<()>().await,
                    _ = tokio::io::copy_bidirectional(&mut near, &mut far) => {}
                }
            });
        }
    });
    (address, forget)
}

#[tokio::test]
async fn a_probe_is_no_hint_of_a_lost_node() {
    let (one, two, _dir) = pair().await;
    let mut lost = two.peers.on_lost();
    assert_eq!(probe_link(&*one.peers, N2, LONG).await, Ok(()), "a starting node answers");
    two.peers.register(Service::Probe, Arc::new(Echo));
    assert_eq!(probe_link(&*one.peers, N2, LONG).await, Ok(()));
    assert!(one.peers.answers_small_packets(N2, LONG).await);
    assert!(lost.try_recv().is_err());
    two.stop().await;
    assert_eq!(probe_link(&*one.peers, N2, LONG).await, Err(LinkFault::NoAnswer));
}

#[tokio::test]
async fn only_silent_connections_lose_their_streams() {
    let (one, two, _dir) = pair().await;
    let (address, forget) = forgetful_firewall(two.address.clone()).await;
    one.peers.set_address(N2, address);
    let mut stream = one.peers.open_shared(N2, StreamKind::Tunnel, Bytes::new(), LONG).await.unwrap();
    read_frame(&mut stream, 10).await.unwrap();
    one.peers.replace_connections(N2, LONG).await;
    write_frame(&mut stream, b"kept").await.unwrap();
    assert_eq!(read_frame(&mut stream, 10).await.unwrap(), &b"kept"[..]);
    one.ask(N2, b"before").await.unwrap();

    forget.send_replace(());
    let replacing = one.peers.replace_connections(N2, SECOND / 10);
    let (in_flight, ()) = futures::future::join(one.ask(N2, b"lost"), replacing).await;
    assert!(matches!(in_flight, Err(CallError::Unreachable(_))));
    assert_eq!(stream.read_u8().await.unwrap_err().kind(), std::io::ErrorKind::TimedOut);
    one.ask(N2, b"after").await.unwrap();
    let mut stream = one.peers.open_shared(N2, StreamKind::Tunnel, Bytes::new(), LONG).await.unwrap();
    read_frame(&mut stream, 10).await.unwrap();
}
