//! Sets again what an archive says of its cluster, tiers and server. What this cluster has set stays.

use crate::statement::{AdminStatement, StatementContext};
use crate::statements::alter::{AlterSettings, OwnerName};
use crate::unlogged;
use quorate_backup::OwnSettings;
use quorate_model::backups::is_same_store;
use quorate_model::parameters::ParameterChanges;
use quorate_model::settings::{ARCHIVE, ARCHIVE_RECOVERY_KEY};
use quorate_model::{Command, SqlError};
use quorate_tasks::Backoff;
use std::collections::BTreeMap;
use std::time::Duration;

const RETRIES: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(2));
const MAX_RETRIES: u32 = 4;
/// These errors come from a node, a store or a majority that does not answer.
const TRANSIENT_CODES: [&str; 3] = [SqlError::IO, SqlError::UNAVAILABLE, SqlError::UNKNOWN_OUTCOME];

/// The way to the store that has just worked replaces the lost cluster's.
pub fn with_address(own: &OwnSettings, address: &str) -> OwnSettings {
    let mut own = own.clone();
    if let Some(former) = own.settings.get_mut(ARCHIVE.name).filter(|former| is_same_store(former, address)) {
        address.clone_into(former);
    }
    own
}

pub async fn create_tiers(session: &StatementContext, tiers: BTreeMap<&String, &OwnSettings>) {
    for (name, own) in tiers {
        let create = Command::CreateTier { name: name.clone(), values: Default::default() };
        if session.context.map().tier(name).is_none()
            && let Err(error) = session.propose(create).await
        {
            session.warn(format!("tier {name} is not restored: {}", error.message)).await;
        }
        apply(session, &OwnerName::Tier(name.clone()), own).await;
    }
}

/// Each setting is checked as `ALTER` does, and one that is refused is told.
pub async fn apply(session: &StatementContext, name: &OwnerName, own: &OwnSettings) {
    let map = session.fresh_map().await;
    let Ok(owner) = name.find(&map) else { return };
    let mut due = Vec::from_iter(owner.scope().settings().filter_map(|setting| {
        let (value, here) = (own.settings.get(setting.name)?, map.own_setting(owner, setting));
        let is_open = here.is_none_or(|here| here == setting.default && here != *value);
        is_open.then(|| (setting.name, vec![(setting, Some(value.clone()))], ParameterChanges::new()))
    }));
    // After its recovery key, or the first backups would not be encrypted.
    due.sort_by_key(|(what, ..)| *what == ARCHIVE.name);
    let set_here = map.own_parameters(owner);
    let parameters = own.parameters.iter().filter(|(name, _)| !set_here.contains_key(*name));
    due.extend(
        parameters
            .map(|(name, value)| (name.as_str(), Vec::new(), [(name.clone(), Some(value.clone()))].into())),
    );
    let mut lacks_key = false;
    for (what, changes, parameters) in due {
        let alter = AlterSettings { owner: name.clone(), changes, parameters, is_all: false };
        let altered = match lacks_key && what == ARCHIVE.name {
            true => Err(SqlError::wrong_state("it would not be encrypted")),
            false => run_with_retries(&session.muted(), &alter).await,
        };
        if let Err(error) = altered {
            lacks_key |= what == ARCHIVE_RECOVERY_KEY.name;
            let scope = owner.scope().name();
            session.warn(format!("the {scope}'s {what} is not restored: {}", error.message)).await;
        }
    }
    // The settings of a cluster or a server also reach the databases that it had before the restore.
    if !matches!(name, OwnerName::Database(_)) {
        unlogged::warn_of_settings(session, owner, &map, &session.context.map()).await;
    }
}

/// A job may continue just after the loss of a node, and may have no client to read the warning about a lost setting.
async fn run_with_retries(session: &StatementContext, alter: &AlterSettings) -> Result<(), SqlError> {
    let mut failures = 0;
    loop {
        let Err(error) = alter.run(session).await else { return Ok(()) };
        failures += 1;
        let is_transient = TRANSIENT_CODES.contains(&&*error.code);
        if session.job.is_none() || !is_transient || failures > MAX_RETRIES {
            return Err(error);
        }
        tokio::time::sleep(RETRIES.delay_after(failures)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fake::FakeCluster;
    use quorate_model::jobs::{JobAttempt, JobCommand};
    use quorate_model::settings::COPIES;
    use quorate_model::{CommandResult, SettingOwner};

    #[tokio::test(start_paused = true)]
    async fn a_job_restores_a_setting_after_a_short_loss_of_the_majority() {
        let cluster = FakeCluster::new();
        let begun = cluster.apply(Command::Job(JobCommand::Begin { spec: Box::default(), now_ms: 0 }));
        let Ok(CommandResult::Job(job)) = begun else { panic!("{begun:?}") };
        let attempt = Some(JobAttempt { job, attempt: 0 });
        let notices = tokio::sync::mpsc::channel(1).0;
        let session = StatementContext::of_job(cluster.clone(), attempt, notices);
        let settings = [(COPIES.name.to_owned(), "1".to_owned())].into();
        let own = OwnSettings { settings, ..OwnSettings::default() };
        let owner = OwnerName::Cluster;
        *cluster.leaderless.lock() = true;
        let recovery = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            *cluster.leaderless.lock() = false;
        };
        tokio::join!(apply(&session, &owner, &own), recovery);
        assert_eq!(cluster.state().own_setting(SettingOwner::Cluster, &COPIES).as_deref(), Some("1"));
    }
}
