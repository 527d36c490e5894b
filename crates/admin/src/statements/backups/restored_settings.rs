//! Sets again what an archive says of its cluster, tiers and server. What this cluster has set stays.

use crate::statement::{AdminStatement, StatementContext};
use crate::statements::alter::{AlterSettings, OwnerName};
use crate::unlogged;
use quorate_backup::OwnSettings;
use quorate_model::backups::is_same_store;
use quorate_model::parameters::ParameterChanges;
use quorate_model::settings::{ARCHIVE, ARCHIVE_RECOVERY_KEY, FAILOVER, SettingGroup};
use quorate_model::{Command, SqlError};
use std::collections::BTreeMap;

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
        apply(session, &OwnerName::Tier(name.clone()), own, None).await;
    }
}

/// With a group, only its settings and no parameters. Each is checked as `ALTER` does, and one that is refused is told.
pub async fn apply(
    session: &StatementContext,
    name: &OwnerName,
    own: &OwnSettings,
    group: Option<SettingGroup>,
) {
    let map = session.fresh_map().await;
    let Ok(owner) = name.find(&map) else { return };
    // A suspension was for the lost cluster's maintenance.
    let settings = owner
        .scope()
        .settings()
        .filter(|setting| **setting != FAILOVER && group.is_none_or(|group| setting.group == group));
    let mut due = Vec::from_iter(settings.filter_map(|setting| {
        let (value, here) = (own.settings.get(setting.name)?, map.own_setting(owner, setting));
        let is_open = here.is_none_or(|here| here == setting.default && here != *value);
        is_open.then(|| (setting.name, vec![(setting, Some(value.clone()))], ParameterChanges::new()))
    }));
    // After its recovery key, or the first backups would not be encrypted.
    due.sort_by_key(|(what, ..)| *what == ARCHIVE.name);
    let set_here = map.own_parameters(owner);
    let parameters =
        own.parameters.iter().filter(|(name, _)| group.is_none() && !set_here.contains_key(*name));
    due.extend(
        parameters
            .map(|(name, value)| (name.as_str(), Vec::new(), [(name.clone(), Some(value.clone()))].into())),
    );
    let mut lacks_key = false;
    for (what, changes, parameters) in due {
        let alter = AlterSettings { owner: name.clone(), changes, parameters, is_all: false };
        let altered = match lacks_key && what == ARCHIVE.name {
            true => Err(SqlError::wrong_state("it would not be encrypted")),
            false => alter.run(&session.muted()).await,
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
