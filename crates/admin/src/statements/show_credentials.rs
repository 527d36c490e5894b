//! `SHOW CREDENTIALS`: all that lets somebody into the cluster, apart from the tenants' own logins.

use super::StatementSpec;
use crate::language::quote;
use crate::result::{Column, ResultRow, text};
use crate::statement::StatementContext;
use crate::timestamp::iso8601;
use quorate_model::access::GrantRecord;
use quorate_model::roster::token_id;
use quorate_model::{Extensible, Feature, PartitionMap, SqlError};
use quorate_transport::region::RegionKey;
use std::collections::BTreeMap;

pub const SPEC: StatementSpec = show!(
    "CREDENTIALS",
    ADMIN,
    COLUMNS,
    show_credentials,
    "lists the valid operators, tokens, granted logins and keys, each with the statement that revokes it"
);

const COLUMNS: &[Column] = &[
    text(
        "kind",
        "built-in admin, operator, api token, join token, granted login, granted superuser, region token, \
         paired region, region key, cluster key or ca.",
    ),
    text("name", "Its name or id; for the region key, the beginning of its hash. Never a secret."),
    text("owner", "The operator, token or region that has made it or holds it, or cluster."),
    text("access", "What it gives."),
    text("expires", "Its end, in UTC. NULL if Quorate has set none."),
    text("revoke", "The statement that revokes or replaces it."),
    text("reason", "The reason given for a grant."),
];

const CLUSTER: &str = "cluster";

struct CredentialRow {
    kind: &'static str,
    name: String,
    owner: String,
    access: String,
    expires_ms: Option<u64>,
    revoke: String,
    reason: Option<String>,
}

/// A credential without an end.
fn lasting(kind: &'static str, name: &str, owner: &str, access: &str, revoke: &str) -> CredentialRow {
    let [name, owner, access, revoke] = [name, owner, access, revoke].map(str::to_owned);
    CredentialRow { kind, name, owner, access, expires_ms: None, revoke, reason: None }
}

async fn show_credentials(session: &StatementContext) -> Result<Vec<ResultRow>, SqlError> {
    let map = session.fresh_map().await;
    if !map.supports(Feature::AccessControl) {
        session
            .warn(
                "until the upgrade is finished, each node lists only the logins that it has granted"
                    .to_owned(),
            )
            .await;
    }
    let mut all = logins(&map, &session.file_user);
    all.extend(grants(session, &map).into_iter().filter_map(|(name, grant)| granted(&map, &name, grant)));
    all.extend(keys(&map)?);
    all.retain(|row| row.expires_ms.is_none_or(|end| session.context.now_ms() < end));
    let rows =
        all.into_iter().map(|CredentialRow { kind, name, owner, access, expires_ms, revoke, reason }| {
            let expires = expires_ms.map(iso8601);
            vec![
                kind.into(),
                name.into(),
                owner.into(),
                access.into(),
                expires.into(),
                revoke.into(),
                reason.into(),
            ]
        });
    Ok(rows.collect())
}

fn logins(map: &PartitionMap, file_user: &str) -> Vec<CredentialRow> {
    // Without quotes, the placeholder cannot become the password by mistake.
    let revoke = format!("ALTER OPERATOR {} PASSWORD …", quote::name(file_user));
    let mut all = vec![lasting("built-in admin", file_user, CLUSTER, "admin", &revoke)];
    for (name, operator) in &map.access.operators {
        let revoke = format!("DROP OPERATOR {}", quote::name(name));
        all.push(lasting("operator", name, name, operator.role.name(), &revoke));
    }
    for (name, Extensible(token)) in map.api_tokens.iter() {
        let revoke = format!("DROP API TOKEN {}", quote::name(name));
        let row = lasting("api token", name, &token.created_by, token.role.name(), &revoke);
        all.push(CredentialRow { expires_ms: token.expires_ms, ..row });
    }
    for (hash, token) in map.roster.tokens.iter() {
        let id = token_id(hash);
        let row = lasting("join token", &id, &token.created_by, "a new node", &format!("DROP TOKEN {id}"));
        all.push(CredentialRow { expires_ms: token.expires_ms, ..row });
    }
    all
}

/// This node knows its own grants before the map does.
fn grants(session: &StatementContext, map: &PartitionMap) -> BTreeMap<String, GrantRecord> {
    let mut all = session.context.session_control().map(|control| control.grants_here()).unwrap_or_default();
    for (name, Extensible(grant)) in map.grants.iter() {
        if grant.node != session.context.node() && !grant.is_revoked {
            all.insert(name.clone(), grant.clone());
        }
    }
    all
}

/// Returns `None` if the grant's node, server or database is gone.
fn granted(map: &PartitionMap, name: &str, grant: GrantRecord) -> Option<CredentialRow> {
    let (kind, target) = match grant.superuser_of {
        Some(database) => ("granted superuser", map.full_name(map.databases.get(&database)?)),
        None => ("granted login", map.servers.get(&grant.server)?.name.clone()),
    };
    let access = format!("{target} through {}", map.nodes.get(&grant.node)?.name);
    let row = lasting(kind, name, &grant.owner, &access, &format!("REVOKE LOGIN {}", quote::text(name)));
    Some(CredentialRow { expires_ms: Some(grant.expires_ms), reason: Some(grant.reason), ..row })
}

fn keys(map: &PartitionMap) -> Result<Vec<CredentialRow>, SqlError> {
    let mut all = Vec::new();
    for (name, Extensible(region)) in &map.regions.all {
        let revoke = format!("DROP REGION {}", quote::name(name));
        if let Some(peer) = &region.peer {
            for key in [peer.key].into_iter().chain(region.next_key) {
                let access = format!("shared servers, by key {}", hex::encode(&key[..4]));
                all.push(lasting("paired region", name, name, &access, &revoke));
            }
        } else if let Some(invitation) = region.invitation {
            let row = lasting("region token", name, CLUSTER, "a pairing", &revoke);
            all.push(CredentialRow { expires_ms: invitation.expires_ms, ..row });
        }
    }
    for secret in map.regions.key.iter().chain(&map.next_region_key) {
        let key = RegionKey::load(secret).map_err(|error| SqlError::internal(error.to_string()))?;
        all.push(lasting(
            "region key",
            &hex::encode(&key.hash[..4]),
            CLUSTER,
            "paired regions",
            "ROTATE REGION KEY",
        ));
    }
    all.push(lasting("cluster key", CLUSTER, CLUSTER, "heartbeats and archives", "ROTATE CLUSTER KEY"));
    all.push(lasting("ca", CLUSTER, CLUSTER, "node certificates", "ROTATE CA"));
    Ok(all)
}
