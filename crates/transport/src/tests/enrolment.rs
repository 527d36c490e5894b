//! Enrolment calls, renewed certificates and removed nodes.

use super::*;
use crate::authority::{self, NodeKey, SigningRequest};
use crate::certificate::CertificateFacts;
use crate::enrolment::{self, ClusterTrust, EnrolmentError, EnrolmentHandler};
use crate::files::Secrecy;
use std::time::SystemTime;

/// Answers with the caller's node.
struct WhoCalls;

#[async_trait::async_trait]
impl EnrolmentHandler for WhoCalls {
    async fn call(&self, caller: Option<CertificateFacts>, _: Bytes) -> Bytes {
        format!("{:?}", caller.and_then(|facts| facts.node).map(|node| node.0)).into()
    }
}

async fn enrol(to: &Node, trust: ClusterTrust) -> Result<Bytes, EnrolmentError> {
    to.peers.register_enrolment(Arc::new(WhoCalls));
    Ok(enrolment::call(to.address.parse().unwrap(), &trust, b"", LONG).await?.body)
}

/// Replaces the node's certificate by one that was issued that long ago, for an hour.
fn reissue(dir: &Path, node: NodeId, hosts: &[&str], age: Duration) {
    let own = dir.join(node.to_string());
    let public_key = NodeKey::load_or_generate(&own).unwrap().public_key();
    let hosts = hosts.iter().map(ToString::to_string).collect();
    let request = SigningRequest { node, public_key, hosts, lifetime_s: 3600 };
    let pem = Authority::load(dir).unwrap().sign(&request, SystemTime::now() - age).unwrap();
    authority::write(&own, CERTIFICATE_FILE, &pem, Secrecy::Public).unwrap();
}

#[tokio::test]
async fn a_caller_recognises_its_cluster_by_the_authority_alone() {
    let ((_, two, _dir), (stranger, _, other_dir)) = (pair().await, pair().await);
    let pinned = |node: &Node| ClusterTrust::Pinned(node.peers.identity().authority());
    assert_eq!(enrol(&two, pinned(&two)).await.unwrap(), "None");
    assert!(matches!(enrol(&two, pinned(&stranger)).await, Err(EnrolmentError::OtherAuthority)));

    // The authority's certificate is public, so showing it proves nothing.
    let own = other_dir.path().join(N1.to_string());
    let both =
        [own.join(CA_FILE), _dir.path().join(CA_FILE)].map(|path| std::fs::read_to_string(path).unwrap());
    std::fs::write(own.join(CA_FILE), both.concat()).unwrap();
    assert!(stranger.peers.identity().reload().unwrap());
    assert!(matches!(enrol(&stranger, pinned(&two)).await, Err(EnrolmentError::OtherAuthority)));
    let trusting = ClusterTrust::Member(Identity::load(N1, &own).unwrap());
    assert!(!enrol(&two, trusting).await.is_ok_and(|caller| caller != "None"));
}

#[tokio::test]
async fn an_expired_certificate_serves_only_for_enrolment_until_it_is_replaced() {
    let (one, two, dir) = pair().await;
    reissue(dir.path(), N1, &[], Duration::from_secs(7200));
    assert!(one.peers.identity().reload().unwrap());
    assert!(one.ask(N2, b"hello").await.is_err());
    let expired = ClusterTrust::Member(Identity::load(N1, &dir.path().join("n1")).unwrap());
    assert_eq!(enrol(&two, expired).await.unwrap(), "Some(1)");

    std::fs::write(dir.path().join("n1").join(CERTIFICATE_FILE), "half a file").unwrap();
    assert!(one.peers.identity().reload().is_err());
    reissue(dir.path(), N1, &["db1", "192.0.2.1", "N2.Quorate.", "*.quorate"], Duration::ZERO);
    assert!(one.peers.identity().reload().unwrap() && !one.peers.identity().reload().unwrap());
    assert_eq!(one.peers.identity().certificate().hosts, ["db1", "192.0.2.1"]);
    let renewed = async {
        while one.ask(N2, b"hello").await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(LONG, renewed).await.unwrap();
}

#[tokio::test]
async fn a_removed_node_loses_its_connection_and_gets_no_other() {
    let (one, two, _dir) = pair().await;
    let mut lost = one.peers.on_lost();
    one.ask(N2, b"hello").await.unwrap();
    two.peers.shut_out(N1);
    assert_eq!(tokio::time::timeout(LONG, lost.recv()).await.unwrap().unwrap(), N2);
    let refusal = one.ask(N2, b"hello").await.unwrap_err().to_string();
    assert!(refusal.contains("n1 was removed"), "{refusal}");
}

/// Answers with the hash of the caller's key.
struct WhichKey(Arc<crate::region::RegionKey>);

#[async_trait::async_trait]
impl crate::region::RegionHandler for WhichKey {
    fn key(&self) -> Option<Arc<crate::region::RegionKey>> {
        Some(self.0.clone())
    }

    async fn call(&self, caller: quorate_model::roster::Fingerprint, _: Bytes) -> Bytes {
        caller.to_vec().into()
    }

    fn is_paired(&self, _: &quorate_model::roster::Fingerprint) -> bool {
        true
    }

    async fn serve(&self, caller: quorate_model::roster::Fingerprint, mut stream: crate::PeerStream) {
        use tokio::io::AsyncWriteExt;
        stream.write_all(&caller).await.unwrap();
        stream.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn regions_know_each_other_by_their_own_keys() {
    use crate::region::RegionKey;
    let (_, two, _dir) = pair().await;
    let [east, west] = [(); 2].map(|()| Arc::new(RegionKey::load(&RegionKey::generate().unwrap()).unwrap()));
    let call = async |theirs| {
        let (mut stream, mut told) = (west.connect(two.address.parse().unwrap(), theirs).await?, Vec::new());
        tokio::io::AsyncReadExt::read_to_end(&mut stream, &mut told).await.unwrap();
        Ok(told)
    };
    assert!(call(east.hash).await.is_err(), "a cluster without regions");
    two.peers.register_regions(Arc::new(WhichKey(east.clone())));
    assert_eq!(call(east.hash).await.unwrap(), west.hash.to_vec());
    assert!(matches!(call(west.hash).await, Err(EnrolmentError::OtherAuthority)));
}
