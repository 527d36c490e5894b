//! What the node that takes a rotation's statement does: it checks all nodes, makes the secret and begins the job.

use super::job::{NodeStatuses, SecretRotation, file_of, stopped};
use crate::admin::context::{AdminContext, Rotation};
use crate::admin::jobs::{self, JobRequest, JobSecret};
use crate::rotation::steps::{SecretStep, remove_next_ca};
use quorate_model::SqlError;
use quorate_model::jobs::JobKind;
use quorate_transport::authority::{self, Authority, NEXT_CA_FILE};
use quorate_transport::files::Secrecy;
use std::collections::BTreeSet;
use tokio::sync::mpsc;

/// Ends the certificate in [`NEXT_CA_FILE`]. The key follows.
const CERTIFICATE_END: &str = "-----END CERTIFICATE-----\n";

/// Returns the certificate of a new CA.
pub async fn run(
    context: &dyn AdminContext,
    program: SecretRotation,
    rotation: Rotation,
    key: Option<String>,
    notices: &mpsc::Sender<SqlError>,
) -> Result<Option<String>, SqlError> {
    let mut kind = kind_of(&rotation, String::new());
    if let Some(job) = jobs::repeated(context, &kind, key.as_deref(), notices).await? {
        return Ok(job.spec.kind.certificate().map(str::to_owned));
    }
    jobs::await_turn(context, &kind, notices).await?;
    let statuses = check_nodes(context, &program, &kind).await?;
    let was_prepared = statuses.values().any(|status| status.has_next_ca);
    let secret = match &rotation {
        Rotation::ClusterKey => {
            // The job needs the former keys for the archives, even after the nodes have forgotten them.
            let former = BTreeSet::from_iter(statuses.into_values().flat_map(|status| status.cluster_keys));
            Some([rand::random::<[u8; 32]>()].into_iter().chain(former).flatten().collect())
        }
        Rotation::Ca { only_prepares } => {
            let authority = next_ca(context, &statuses).await?;
            kind = kind_of(&rotation, authority.certificate_pem().to_owned());
            (!only_prepares).then(|| authority.key_pem().into_bytes())
        }
        Rotation::AdminPassword(password) => Some(password.clone().into_bytes()),
    };
    let new_ca = kind.certificate().filter(|_| !was_prepared).map(str::to_owned);
    let request = JobRequest { kind, key, secret: secret.map(JobSecret) };
    let result = jobs::run(context, &program, request, notices).await;
    let has_lost = result.as_ref().is_err_and(|error| error.code == SqlError::IN_USE);
    if let Some(certificate) = new_ca.filter(|_| has_lost) {
        discard_ca(context, certificate).await?;
    }
    Ok(result?.spec.kind.certificate().map(str::to_owned))
}

/// Deletes the CA of a statement that has lost to another, since later rotations would take it for a prepared one.
async fn discard_ca(context: &dyn AdminContext, certificate: String) -> Result<(), SqlError> {
    context.read_barrier().await?;
    // A winner on the same node may have read the same file.
    let is_used =
        context.map().all_jobs().any(|job| job.spec.kind.certificate() == Some(certificate.as_str()));
    if is_used {
        return Ok(());
    }
    let directory = context.config().tls_dir.clone();
    let remove = move || remove_next_ca(&directory, &certificate);
    quorate_tasks::spawn_blocking(remove).await.map_err(stopped)?.map_err(stopped)
}

fn kind_of(rotation: &Rotation, certificate: String) -> JobKind {
    match rotation {
        Rotation::ClusterKey => JobKind::RotateClusterKey,
        Rotation::Ca { only_prepares: true } => JobKind::PrepareCa { certificate },
        Rotation::Ca { only_prepares: false } => JobKind::RotateCa { certificate },
        Rotation::AdminPassword(_) => JobKind::RotateAdminPassword,
    }
}

async fn check_nodes(
    context: &dyn AdminContext,
    program: &SecretRotation,
    kind: &JobKind,
) -> Result<NodeStatuses, SqlError> {
    let nodes = Vec::from_iter(context.map().nodes.keys().copied());
    program.ask_all(&nodes, None, |_| SecretStep::Check(file_of(kind))).await.map_err(|why| {
        SqlError::wrong_state(format!("nothing was changed, because every node must take part; {why}"))
            .hint("Start that node, or remove it for good with REMOVE NODE. Its daemon must be able to write the secret's folder.")
    })
}

/// Returns the CA that was prepared here, since clients may have it already, or else a new one.
async fn next_ca(context: &dyn AdminContext, statuses: &NodeStatuses) -> Result<Authority, SqlError> {
    let prepared =
        Vec::from_iter(statuses.iter().filter(|(_, status)| status.has_next_ca).map(|(node, _)| *node));
    if let Some(other) = prepared.first().filter(|_| !prepared.contains(&context.node())) {
        let name = context.map().name_of(*other);
        return Err(SqlError::wrong_state(format!("{name} has prepared a new CA")).hint(format!(
            "Run the statement at {name}, unless SHOW OPERATIONS lists a rotation that has just begun."
        )));
    }
    if prepared.is_empty() && context.signers().await.is_empty() {
        return Err(SqlError::wrong_state("no node has the CA's key, so the CA is your own")
            .hint("On every node in turn: add the new CA to ca.pem; then replace node.pem and node.key; then remove the former CA."));
    }
    let directory = context.config().tls_dir.clone();
    let load_or_make = move || {
        let stored = std::fs::read_to_string(directory.join(NEXT_CA_FILE)).unwrap_or_default();
        if let Some((certificate, key)) = stored.split_once(CERTIFICATE_END) {
            return Authority::from_pem(&format!("{certificate}{CERTIFICATE_END}"), key);
        }
        let new = Authority::generate(&format!("quorate cluster {:08x}", rand::random::<u32>()))?;
        let content = new.certificate_pem().to_owned() + &new.key_pem();
        authority::write(&directory, NEXT_CA_FILE, &content, Secrecy::Secret).map(|()| new)
    };
    quorate_tasks::spawn_blocking(load_or_make).await.map_err(stopped)?.map_err(stopped)
}
