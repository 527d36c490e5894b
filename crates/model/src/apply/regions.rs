//! The commands that pair this cluster with others.

use super::names::check_name;
use crate::regions::{
    MAX_ADDRESS_BYTES, MAX_REGION_ADDRESSES, MAX_REGIONS, Region, RegionCommand, RegionPeer,
};
use crate::{CommandError, CommandResult, Extensible, PartitionMap};

/// They come from another cluster.
fn check_addresses(addresses: &[String]) -> Result<(), CommandError> {
    let is_address = |address: &String| {
        address.len() <= MAX_ADDRESS_BYTES && address.bytes().all(|byte| byte.is_ascii_graphic())
    };
    match (1..=MAX_REGION_ADDRESSES).contains(&addresses.len()) && addresses.iter().all(is_address) {
        true => Ok(()),
        false => {
            Err(CommandError::LimitReached(format!("a region has 1 to {MAX_REGION_ADDRESSES} addresses")))
        }
    }
}

impl PartitionMap {
    pub(super) fn apply_region(&mut self, command: RegionCommand) -> Result<CommandResult, CommandError> {
        match command {
            RegionCommand::Begin { name, key, invitation } => {
                check_name("region", &name)?;
                if ["on", "off", "none"].contains(&name.as_str()) {
                    return Err(CommandError::InvalidName(format!("region name \"{name}\" is reserved")));
                }
                match self.regions.all.get(&name) {
                    Some(region) if region.0.peer.is_some() => {
                        return Err(CommandError::AlreadyExists(format!("region \"{name}\"")));
                    }
                    None if self.regions.all.len() >= MAX_REGIONS => {
                        return Err(CommandError::LimitReached(format!(
                            "a cluster has at most {MAX_REGIONS} regions"
                        )));
                    }
                    _ => {}
                }
                self.regions.key.get_or_insert(key);
                let invitation = invitation.map(|invitation| invitation.0);
                self.regions.all.insert(name, Extensible(Region { invitation, ..Region::default() }));
            }
            RegionCommand::Accept { token, peer: Extensible(peer), now_ms } => {
                let name = self
                    .regions
                    .invited(&token, &peer.key, now_ms)
                    .map_err(|why| CommandError::Unsafe(why.to_owned()))?;
                self.pair(&name.clone(), peer)?;
            }
            RegionCommand::Complete { name, peer: Extensible(peer) } => self.pair(&name, peer)?,
            RegionCommand::SetAddresses { key, addresses } => {
                check_addresses(&addresses)?;
                let mut peers = self.regions.all.values_mut().filter_map(|region| region.0.peer.as_mut());
                if let Some(peer) = peers.find(|peer| peer.key == key) {
                    peer.addresses = addresses;
                }
            }
            RegionCommand::RotateKey(step) => self.rotate_region_key(step)?,
            RegionCommand::Drop(name) => {
                self.forget_servers_of(&name)?;
                self.regions.all.remove(&name).ok_or(CommandError::NoSuchRegion(name))?;
                if self.regions.all.is_empty() {
                    self.regions.key = None;
                    self.next_region_key = None;
                }
            }
        }
        Ok(CommandResult::Done)
    }

    fn pair(&mut self, name: &str, peer: RegionPeer) -> Result<(), CommandError> {
        check_name("region", &peer.calls_us)?;
        check_addresses(&peer.addresses)?;
        if self.cluster == Some(peer.cluster) {
            return Err(CommandError::Unsafe("a cluster cannot be its own region".to_owned()));
        }
        let is_same = |other: &RegionPeer| other.cluster == peer.cluster || other.key == peer.key;
        if let Some((other, _)) = self.regions.peers().find(|(other, known)| *other != name && is_same(known))
        {
            return Err(CommandError::Unsafe(format!(
                "the two clusters are already paired, as region \"{other}\""
            )));
        }
        let region =
            self.regions.all.get_mut(name).ok_or_else(|| CommandError::NoSuchRegion(name.to_owned()))?;
        if region.0.peer.as_ref().is_some_and(|known| known.key != peer.key) {
            return Err(CommandError::AlreadyExists(format!("region \"{name}\"")));
        }
        region.0.peer = Some(peer);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::ClusterId;
    use crate::regions::{Invitation, RegionSecret};

    fn invite(name: &str, token: u8) -> RegionCommand {
        let invitation = Some(Extensible(Invitation { token: [token; 32], expires_ms: Some(100) }));
        RegionCommand::Begin { name: name.into(), key: RegionSecret(format!("key {token}")), invitation }
    }

    fn accept(token: u8, cluster: u8, now_ms: u64) -> RegionCommand {
        let (addresses, calls_us) = (vec!["w1:7432".into()], "east".into());
        let peer = RegionPeer { cluster: ClusterId(cluster.into()), key: [cluster; 32], addresses, calls_us };
        RegionCommand::Accept { token: [token; 32], peer: Extensible(peer), now_ms }
    }

    #[test]
    fn a_token_pairs_one_other_cluster_once() {
        let mut map = PartitionMap { cluster: Some(ClusterId(1)), ..PartitionMap::default() };
        let steps = [
            (invite("west", 1), ""),
            (invite("west", 2), ""),
            (accept(1, 2, 0), "replaced"),
            (accept(2, 2, 100), "expired"),
            (accept(2, 1, 0), "its own region"),
            (accept(2, 2, 0), ""),
            (accept(2, 2, 900), ""),
            (accept(2, 3, 0), "has been used"),
            (invite("west", 3), "already exists"),
            (invite("north", 3), ""),
            (accept(3, 2, 0), "already paired"),
        ];
        for (at, (command, refusal)) in steps.into_iter().enumerate() {
            let said = map.apply_region(command).err().map(|error| error.to_string());
            assert!(
                said.as_ref()
                    .map_or(refusal.is_empty(), |said| !refusal.is_empty() && said.contains(refusal)),
                "{at}: {said:?}"
            );
        }
        assert_eq!(map.regions.key, Some(RegionSecret("key 1".into())));
        assert!(!format!("{map:?}").contains("key 1"));
        ["west", "north"]
            .into_iter()
            .for_each(|name| drop(map.apply_region(RegionCommand::Drop(name.into())).unwrap()));
        assert_eq!(map.regions, Default::default());
    }
}
