//! The cluster's lists of addresses for the admin and HTTP ports. Pure.

use quorate_model::settings::Setting;
use quorate_model::{AllowList, PartitionMap, SettingOwner, SqlError};
use std::net::IpAddr;

/// An unknown address passes only the list `all`, and none passes a list that cannot be read.
pub fn check_address(map: &PartitionMap, rule: &Setting, address: Option<IpAddr>) -> Result<(), SqlError> {
    let list = AllowList::parse(&map.setting(SettingOwner::Cluster, rule).text);
    if list.is_ok_and(|list| list.admits(address)) {
        return Ok(());
    }
    let from = address.map_or("behind a load balancer".to_owned(), |address| address.to_string());
    Err(SqlError::login_refused(format!("no access from {from}")).hint(format!(
        "Connect from another address, or run ALTER CLUSTER SET {} = '…' at a node's socket.",
        rule.name
    )))
}
