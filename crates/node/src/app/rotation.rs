//! Replaces the cluster key, the CA or the admin password on all nodes while they serve.
//!
//! The node that takes the statement leads every node through each [step](SecretStep) before it begins the next.
//! A new secret is accepted everywhere before any node uses it, and used everywhere before the former one is refused. So
//! the cluster works wherever a rotation is interrupted, and the next one cleans up.

use super::requests::order_secret_step;
use crate::admin::checks::ROTATION_PREFIX;
use crate::admin::context::{AdminContext, Rotation};
use crate::rotation::steps::{SecretFile, SecretStep, SecretsStatus};
use quorate_model::{Command, NodeId, SqlError};
use quorate_transport::Peers;
use quorate_transport::authority::{self, Authority, NEXT_CA_FILE, SigningRequest};
use quorate_transport::files::{self, Secrecy};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};
use tokio::sync::mpsc;

/// For what nodes had sent or proposed before a step.
const SETTLE: Duration = Duration::from_secs(1);
/// Ends the certificate in [`NEXT_CA_FILE`]. The key follows.
const CERTIFICATE_END: &str = "-----END CERTIFICATE-----\n";

struct Rotator<'a> {
    service: &'a dyn AdminContext,
    peers: &'a Peers,
    /// Those that are to hold the CA's key.
    holders: BTreeSet<NodeId>,
    nodes: Vec<NodeId>,
    notices: &'a mpsc::Sender<SqlError>,
}

/// Returns the certificate of a new CA.
pub async fn run(
    service: &dyn AdminContext,
    (peers, holders): (&Peers, BTreeSet<NodeId>),
    rotation: Rotation,
    notices: &mpsc::Sender<SqlError>,
) -> Result<Option<String>, SqlError> {
    let rotator =
        Rotator { service, peers, holders, nodes: service.map().nodes.keys().copied().collect(), notices };
    match rotation {
        Rotation::ClusterKey => rotator.cluster_key().await.map(|()| None),
        Rotation::Ca { only_prepares } => rotator.ca(only_prepares).await.map(Some),
        Rotation::AdminPassword(password) => {
            rotator.check(SecretFile::Password).await?;
            rotator
                .on_all("has the new password", |_| SecretStep::SetPassword(password.clone()))
                .await
                .map(|_| None)
        }
    }
}

fn local_failure(error: impl std::fmt::Display) -> SqlError {
    SqlError::io(format!("the rotation has stopped: {error}"))
        .hint("The cluster works meanwhile. Begin the rotation again.")
}

impl Rotator<'_> {
    async fn tell(&self, notice: SqlError) {
        // Fails only if the client has disconnected.
        let _ = self.notices.send(notice).await;
    }

    /// One after the other, because the nodes of a demo share files.
    async fn ask_all(
        &self,
        step: impl Fn(NodeId) -> SecretStep,
    ) -> Result<BTreeMap<NodeId, SecretsStatus>, String> {
        self.service.read_barrier().await.map_err(|error| error.to_string())?;
        let (map, mut answers) = (self.service.map(), BTreeMap::new());
        if !map.roster.joining.is_empty() || !map.nodes.keys().eq(&self.nodes) {
            return Err("a node is joining or has left".to_owned());
        }
        for &node in &self.nodes {
            let answer = order_secret_step(self.peers, node, step(node)).await;
            answers.insert(node, answer.map_err(|why| format!("{}: {why}", map.name_of(node)))?);
        }
        Ok(answers)
    }

    async fn check(&self, file: SecretFile) -> Result<BTreeMap<NodeId, SecretsStatus>, SqlError> {
        self.ask_all(|_| SecretStep::Check(file)).await.map_err(|why| {
            SqlError::wrong_state(format!("nothing was changed, because every node must take part; {why}"))
                .hint("Start that node, or remove it for good with REMOVE NODE. Its daemon must be able to write the secret's folder.")
        })
    }

    async fn on_all(
        &self,
        result: &str,
        step: impl Fn(NodeId) -> SecretStep,
    ) -> Result<BTreeMap<NodeId, SecretsStatus>, SqlError> {
        let answers = self.ask_all(step).await.map_err(local_failure)?;
        self.tell(SqlError::notice(format!("every node {result}"))).await;
        Ok(answers)
    }

    /// For the doctor. An empty statement says that it has ended.
    async fn record(&self, secret: &str, statement: &str) -> Result<(), SqlError> {
        let fact = (format!("{ROTATION_PREFIX}{secret}"), statement.to_owned());
        Ok(self.service.propose(Command::SetClusterSettings([fact].into())).await.map(drop)?)
    }

    async fn cluster_key(&self) -> Result<(), SqlError> {
        self.check(SecretFile::ClusterKey).await?;
        let (backups, key) =
            (self.service.backups().ok_or_else(|| local_failure("this node is starting"))?, rand::random());
        self.record("key", "ROTATE CLUSTER KEY").await?;
        self.on_all("accepts the new key", |_| SecretStep::AcceptKey(key)).await?;
        let found = self.on_all("uses the new key", |_| SecretStep::UseKey(key)).await?;
        // A node that had a key of its own may have begun archives with it.
        let former = BTreeSet::from_iter(found.into_values().flat_map(|status| status.cluster_keys));
        let keys = Vec::from_iter([key].into_iter().chain(former));
        tokio::time::sleep(SETTLE).await;
        backups.rekey(&keys).await.map_err(local_failure)?;
        self.on_all("refuses the former key", |_| SecretStep::KeepOnlyKey(key)).await?;
        // For an archive that a slow node has begun meanwhile.
        for folder in backups.rekey(&keys).await.map_err(local_failure)? {
            self.tell(SqlError::warning(format!(
                "the archive {folder} is of an unknown cluster key; only its recovery key opens it"
            )))
            .await;
        }
        self.record("key", "").await
    }

    async fn ca(&self, only_prepares: bool) -> Result<String, SqlError> {
        let authority = self.next_ca(&self.check(SecretFile::Ca).await?).await?;
        let pem = authority.certificate_pem().to_owned();
        self.record("ca", "ROTATE CA").await?;
        let new_keys = self.on_all("trusts the new CA", |_| SecretStep::TrustCa(pem.clone())).await?;
        if only_prepares {
            self.tell(SqlError::notice(
                "add it to the clients that verify the server, and then run ROTATE CA at this node",
            ))
            .await;
            return Ok(pem);
        }
        // Once other nodes have its key, it may leak, and no later rotation may take it for a new one.
        files::remove(&self.service.config().tls_dir.join(NEXT_CA_FILE)).map_err(local_failure)?;
        let give_key = |node| {
            SecretStep::SetCaKey(pem.clone(), self.holders.contains(&node).then(|| authority.key_pem()))
        };
        self.on_all("has given up the former CA's key", give_key).await?;
        let mut certificates = BTreeMap::new();
        for (node, SecretsStatus { next_public_key: public_key, hosts, lifetime_s, .. }) in new_keys {
            let signed =
                authority.sign(&SigningRequest { node, public_key, hosts, lifetime_s }, SystemTime::now());
            certificates.insert(node, signed.map_err(local_failure)?);
        }
        let issue = |node| SecretStep::UseCertificate(certificates[&node].clone());
        let issued = self.on_all("has a new key and certificate", issue).await?;
        if issued.values().any(|status| status.authority != authority.fingerprint()) {
            return Err(local_failure("another rotation is running"));
        }
        tokio::time::sleep(SETTLE).await;
        self.on_all("refuses the former CA", |_| {
            SecretStep::KeepOnlyCa(pem.clone(), authority.fingerprint())
        })
        .await?;
        let tokens = Vec::from_iter(self.service.map().roster.tokens.keys().copied());
        for token in &tokens {
            self.service.propose(Command::DropToken(*token)).await?;
        }
        if !tokens.is_empty() {
            self.tell(SqlError::notice("the join tokens named the former CA, and are revoked")).await;
        }
        self.record("ca", "").await.map(|()| pem)
    }

    /// The one that was prepared here, since clients may have it already, or else a new one.
    async fn next_ca(&self, found: &BTreeMap<NodeId, SecretsStatus>) -> Result<Authority, SqlError> {
        let (directory, me) = (self.service.config().tls_dir.clone(), self.service.node());
        let prepared =
            Vec::from_iter(found.iter().filter(|(_, status)| status.has_next_ca).map(|(node, _)| *node));
        if let Some(other) = prepared.first().filter(|_| !prepared.contains(&me)) {
            let name = self.service.map().name_of(*other);
            return Err(SqlError::wrong_state(format!("{name} has prepared a new CA"))
                .hint(format!("Run the statement at {name}.")));
        }
        if prepared.is_empty() && self.service.signers().await.is_empty() {
            return Err(SqlError::wrong_state("no node has the CA's key, so the CA is your own")
                .hint("On every node in turn: add the new CA to ca.pem; then replace node.pem and node.key; then remove the former CA."));
        }
        let load_or_make = move || {
            let stored = std::fs::read_to_string(directory.join(NEXT_CA_FILE)).unwrap_or_default();
            if let Some((certificate, key)) = stored.split_once(CERTIFICATE_END) {
                return Authority::from_pem(&format!("{certificate}{CERTIFICATE_END}"), key);
            }
            let new = Authority::generate(&format!("quorate cluster {:08x}", rand::random::<u32>()))?;
            authority::write(
                &directory,
                NEXT_CA_FILE,
                &(new.certificate_pem().to_owned() + &new.key_pem()),
                Secrecy::Secret,
            )
            .map(|()| new)
        };
        tokio::task::spawn_blocking(load_or_make).await.map_err(local_failure)?.map_err(local_failure)
    }
}
