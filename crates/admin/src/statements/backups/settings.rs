//! The settings `archive…` of the cluster, a server or a database, and `SHOW ARCHIVE`.

use super::source;
use crate::language::cursor::TokenCursor;
use crate::permission::Permission;
use crate::result::{Column, StatementResult, text};
use crate::statement::{AdminStatement, StatementContext};
use crate::statements::StatementSpec;
use quorate_archive::keys::public_key;
use quorate_archive::store::address::{StoreAddress, StoreKind};
use quorate_backup::Backups;
use quorate_model::backups::settings::{ArchiveOwner, ArchivePolicy, ArchiveSetting, NONE};
use quorate_model::{BackupCommand, Command, DatabaseName, Facts, PartitionMap, SqlError, lookup};
use std::ops::RangeInclusive;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;

pub const SHOW: StatementSpec = StatementSpec {
    words: &["SHOW", "ARCHIVE"],
    permission: Permission::VIEWER,
    syntax: "SHOW ARCHIVE",
    help: "lists the settings of backups: the cluster's, and those that a server or a database has for itself",
    example: "SHOW ARCHIVE",
    parse: |_| Ok(Arc::new(ShowArchive)),
};

const COLUMNS: &[Column] = &[
    text("server", "NULL for the cluster."),
    text("database", "NULL for the cluster or a server."),
    text("setting", "See the page Backups."),
    text("value", "For the cluster, also a default."),
];

const MAX_RECOVERY_KEYS: usize = 16;
const MAX_ADDRESS_BYTES: usize = 1_024;
/// Of nodes in one message.
const MAX_NAMED: usize = 3;

pub fn names() -> [&'static str; 7] {
    ArchiveSetting::ALL.map(ArchiveSetting::name)
}

/// `None` if another option comes next.
pub fn parse_change(
    cursor: &mut TokenCursor<'_>,
    owner: impl FnOnce() -> ArchiveOwner,
    reset: bool,
) -> Result<Option<Arc<dyn AdminStatement>>, SqlError> {
    let Some(setting) = ArchiveSetting::ALL.into_iter().find(|setting| cursor.accept(setting.name())) else {
        return Ok(None);
    };
    let mut value = String::new();
    if !reset {
        cursor.symbol('=')?;
        let (at, text) = (cursor.at(), cursor.quantity("a value in quotes")?);
        value = normal_value(setting, text.trim()).map_err(|why| SqlError::invalid_value(why).at(at))?;
    }
    Ok(Some(Arc::new(SetArchive { owner: owner(), setting, value })))
}

fn range_s(setting: ArchiveSetting) -> RangeInclusive<u64> {
    const CENTURY: u64 = 100 * 366 * 86_400;
    if setting == ArchiveSetting::Rpo { 1..=3_600 } else { 1..=CENTURY }
}

/// As the map holds it. No error repeats an address or a key, which may hold a secret by mistake.
fn normal_value(setting: ArchiveSetting, text: &str) -> Result<String, String> {
    let is_none = [NONE, "off", "never", ""].iter().any(|word| text.eq_ignore_ascii_case(word));
    match setting {
        ArchiveSetting::Address | ArchiveSetting::RecoveryKey if is_none => Ok(NONE.to_owned()),
        ArchiveSetting::ProofEvery if is_none => Ok("0".to_owned()),
        ArchiveSetting::Address if text.len() > MAX_ADDRESS_BYTES => {
            Err(format!("an address has at most {MAX_ADDRESS_BYTES} bytes"))
        }
        ArchiveSetting::Address => {
            text.parse::<StoreAddress>().map(|_| text.to_owned()).map_err(|error| error.to_string())
        }
        ArchiveSetting::RecoveryKey => {
            let words = text.split(|c: char| c == ',' || c.is_whitespace()).filter(|word| !word.is_empty());
            let keys =
                words.map(public_key).collect::<Result<Vec<_>, _>>().map_err(|error| error.to_string())?;
            let is_usable = (1..=MAX_RECOVERY_KEYS).contains(&keys.len());
            is_usable.then(|| keys.join(",")).ok_or(format!("give 1 to {MAX_RECOVERY_KEYS} recovery keys"))
        }
        _ => {
            // To humantime, M is a month and m a minute.
            let span = humantime::parse_duration(&text.to_ascii_lowercase())
                .ok()
                .filter(|span| span.subsec_nanos() == 0);
            let (name, range) = (setting.name(), range_s(setting));
            let seconds = span.map(|span| span.as_secs()).filter(|seconds| range.contains(seconds));
            let longest = if setting == ArchiveSetting::Rpo { "1 hour" } else { "100 years" };
            let refusal = format!(
                "{name} is a time with its unit, such as '30 s' or '14 days', in whole seconds from 1 s to {longest}"
            );
            seconds.map(|seconds| seconds.to_string()).ok_or(refusal)
        }
    }
}

/// In the largest unit that fits, as it can be given back.
pub fn shown_span(seconds: u64) -> String {
    let units = [(86_400, "day"), (3_600, "hour"), (60, "minute"), (1, "second")];
    let (size, unit) = units.into_iter().find(|(size, _)| seconds.is_multiple_of(*size)).unwrap_or(units[3]);
    format!("{} {unit}{}", seconds / size, if seconds == size { "" } else { "s" })
}

#[derive(Debug)]
struct SetArchive {
    owner: ArchiveOwner,
    setting: ArchiveSetting,
    /// Empty for RESET.
    value: String,
}

#[async_trait::async_trait]
impl AdminStatement for SetArchive {
    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let (map, backups) = source::current(session).await?;
        let (tag, before) = self.policy(&map)?;
        if self.setting == ArchiveSetting::Address && ![NONE, ""].contains(&self.value.as_str()) {
            check_store(session, &map, &backups, &self.value).await?;
        }
        let (owner, setting, value) = (self.owner.clone(), self.setting, self.value.clone());
        let what = format!("{} {}", tag.to_lowercase(), setting.name());
        session.propose(Command::Backup(BackupCommand::Set { owner, setting, value })).await?;
        let map = session.fresh_map().await;
        tell_consequences(session, &before, &self.policy(&map)?.1).await;
        Ok(StatementResult::Done(tag))
    }
}

impl SetArchive {
    fn policy<'m>(&self, map: &'m PartitionMap) -> Result<(&'static str, ArchivePolicy<'m>), SqlError> {
        Ok(match &self.owner {
            ArchiveOwner::Cluster => ("ALTER CLUSTER", map.policy_over(None, None)),
            ArchiveOwner::Server(name) => {
                lookup::server(map, name)?;
                ("ALTER SERVER", map.policy_over(None, map.server_named(name).map(|server| server.id)))
            }
            ArchiveOwner::Database { server, name } => {
                let name = DatabaseName { server: server.clone(), database: name.clone() };
                ("ALTER DATABASE", map.archive_policy(lookup::database(map, &name)?))
            }
        })
    }
}

/// Every node that runs must reach the same store, or an archive would lie in parts on several disks.
async fn check_store(
    session: &StatementContext,
    map: &PartitionMap,
    backups: &Backups,
    address: &str,
) -> Result<(), SqlError> {
    let is_directory =
        address.parse::<StoreAddress>().is_ok_and(|address| matches!(address.kind, StoreKind::Directory(_)));
    let hint = match is_directory {
        true => "The directory must exist, and be the same shared one on every node.",
        false => "Check the address, that the bucket exists, and the credentials on every node.",
    };
    let refusal = |what: String| SqlError::io(format!("the store cannot be used {what}")).hint(hint);
    let (me, usable) = (session.context.node(), session.context.usable_nodes());
    let others = usable.iter().copied().filter(|node| *node != me).collect();
    let probed = backups.probe(address, others).await;
    let (failures, may_delete) = probed.map_err(|why| refusal(format!("on {}: {why}", map.name_of(me))))?;
    if !failures.is_empty() {
        let named =
            failures.iter().take(MAX_NAMED).map(|(node, why)| format!("on {}: {why}", map.name_of(*node)));
        return Err(refusal(Vec::from_iter(named).join("; ")));
    }
    // Only now, or a refused attempt would mark an empty mount point.
    backups.mark(address).await.map_err(|why| refusal(format!("on {}: {why}", map.name_of(me))))?;
    let down =
        Vec::from_iter(map.nodes.keys().filter(|node| !usable.contains(node)).map(|node| map.name_of(*node)));
    if !down.is_empty() {
        session.warn(format!("nodes that are down were not checked: {}", down.join(", "))).await;
    }
    if !may_delete {
        session.warn("these credentials cannot delete, so the archive will only grow".to_owned()).await;
    }
    Ok(())
}

async fn tell_consequences(
    session: &StatementContext,
    before: &ArchivePolicy<'_>,
    after: &ArchivePolicy<'_>,
) {
    let is_moved =
        (before.address, before.recovery_keys.is_some()) != (after.address, after.recovery_keys.is_some());
    if is_moved && before.address.is_some() {
        session
            .notice("the archives so far end here, and can be restored until their time is over".to_owned())
            .await;
    }
    let Some(address) = after.address.filter(|_| is_moved) else { return };
    session
        .notice(
            "each database begins with a base backup; SHOW BACKUPS tells when it can be restored".to_owned(),
        )
        .await;
    if after.recovery_keys.is_some() {
        return;
    }
    session.notice("the archives are not encrypted; archive_recovery_key changes that".to_owned()).await;
    if let Ok(StoreAddress { kind: StoreKind::Directory(path), .. }) = address.parse()
        && let Ok(Ok(found)) = tokio::time::timeout(Duration::from_secs(1), tokio::fs::metadata(&path)).await
        && found.mode() & 0o001 != 0
    {
        session
            .warn(format!("every user of the machine can read them; hint: chmod 700 {}", path.display()))
            .await;
    }
}

#[derive(Debug)]
struct ShowArchive;

#[async_trait::async_trait]
impl AdminStatement for ShowArchive {
    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let (map, mut rows) = (session.fresh_map().await, Vec::new());
        let mut add = |server: Option<&str>, database: Option<&str>, facts: &Facts| {
            for setting in ArchiveSetting::ALL {
                let default =
                    server.is_none().then(|| setting.default_s().map_or(NONE.to_owned(), |s| s.to_string()));
                let Some(value) = facts.get(setting.name()).cloned().or(default) else { continue };
                let value = match setting.default_s().and(value.parse().ok()) {
                    Some(0) => "never".to_owned(),
                    Some(seconds) => shown_span(seconds),
                    None => value,
                };
                rows.push(vec![server.into(), database.into(), setting.name().into(), value.into()]);
            }
        };
        let server_name = |id| map.servers.get(id).map(|server| server.name.as_str());
        add(None, None, &map.cluster_settings);
        map.backups.servers.iter().for_each(|(id, facts)| add(server_name(id), None, facts));
        for database in map.databases.values() {
            let facts = map.database_facts.get(&database.id);
            facts
                .into_iter()
                .for_each(|facts| add(server_name(&database.server), Some(&database.name), facts));
        }
        Ok(StatementResult::Rows { tag: "SHOW", columns: COLUMNS, rows })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_need_their_unit_and_secrets_are_not_repeated() {
        let keep = |text| {
            normal_value(ArchiveSetting::Keep, text).ok().and_then(|value| value.parse().ok()).map(shown_span)
        };
        assert_eq!(
            ["2 Weeks", "36h", "1 day"].map(keep),
            ["14 days", "36 hours", "1 day"].map(|text| Some(text.to_owned()))
        );
        assert_eq!(["14", "0 s", "500ms", "off"].map(keep), [None, None, None, None]);
        for setting in [ArchiveSetting::Address, ArchiveSetting::RecoveryKey] {
            for text in ["AGE-SECRET-KEY-1HUNTER2", "s3://id:HUNTER2@bucket"] {
                assert!(normal_value(setting, text).is_err_and(|why| !why.contains("HUNTER2")));
            }
        }
    }
}
