//! The steps that replace a region key, in the rotating cluster and in those paired with it.

use crate::regions::{Region, RegionKeyStep, RegionSecret};
use crate::roster::Fingerprint;
use crate::{ClusterId, CommandError, Extensible, PartitionMap};

impl PartitionMap {
    pub(super) fn rotate_region_key(&mut self, step: RegionKeyStep) -> Result<(), CommandError> {
        match step {
            RegionKeyStep::Prepare(_) if self.regions.key.is_none() => {
                return Err(CommandError::WrongPhase("this cluster has no region key".to_owned()));
            }
            RegionKeyStep::Prepare(key) => _ = self.next_region_key.get_or_insert(key),
            RegionKeyStep::Accept { current, next } => {
                let holder = |key| self.regions.with_key(key).map(|(name, _)| name);
                if holder(&next).is_some() && holder(&next) != holder(&current) {
                    return Err(CommandError::Unsafe("the new key is another region's".to_owned()));
                }
                self.confirm_region_key(current)?.next_key = Some(next);
            }
            RegionKeyStep::Use { key, accepted_by } => self.use_region_key(key, &accepted_by)?,
            RegionKeyStep::Confirm(key) => _ = self.confirm_region_key(key)?,
        }
        Ok(())
    }

    /// A region that has proved its next key no longer needs the former one.
    fn confirm_region_key(&mut self, key: Fingerprint) -> Result<&mut Region, CommandError> {
        let unknown = || CommandError::Unsafe("no paired region has this key".to_owned());
        let name = self.regions.with_key(&key).ok_or_else(unknown)?.0.clone();
        let Extensible(region) = self.regions.all.get_mut(&name).ok_or_else(unknown)?;
        region.peer.as_mut().ok_or_else(unknown)?.key = key;
        region.next_key = region.next_key.filter(|next| *next != key);
        Ok(region)
    }

    fn use_region_key(&mut self, key: RegionSecret, accepted_by: &[ClusterId]) -> Result<(), CommandError> {
        if self.next_region_key.as_ref() != Some(&key) {
            return Err(CommandError::WrongPhase("another rotation has changed the key".to_owned()));
        }
        let is_left_out = |region: &Region| match &region.peer {
            Some(peer) => !accepted_by.contains(&peer.cluster),
            // The other side of an incomplete pairing may have recorded the current key.
            None => region.invitation.is_none(),
        };
        if let Some((name, _)) = self.regions.all.iter().find(|(_, region)| is_left_out(&region.0)) {
            let reason =
                format!("region \"{name}\" has not accepted the new key; finish its pairing or drop it");
            return Err(CommandError::WrongPhase(reason));
        }
        // An unused token names the former key.
        self.regions.all.retain(|_, region| region.0.peer.is_some());
        self.regions.key = self.next_region_key.take().filter(|_| !self.regions.all.is_empty());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::regions::RegionPeer;

    fn secret(number: u8) -> RegionSecret {
        RegionSecret(number.to_string())
    }

    /// One map plays both sides. The hash of each key is its number.
    fn paired() -> PartitionMap {
        let mut map = PartitionMap::default();
        let region = Region { peer: Some(RegionPeer::default()), ..Region::default() };
        map.regions.all.insert("west".into(), Extensible(region));
        map.regions.key = Some(secret(0));
        map
    }

    fn rotation_to(number: u8) -> [RegionKeyStep; 4] {
        [
            RegionKeyStep::Prepare(secret(number)),
            RegionKeyStep::Accept { current: [number - 1; 32], next: [number; 32] },
            RegionKeyStep::Use { key: secret(number), accepted_by: vec![ClusterId::default()] },
            RegionKeyStep::Confirm([number; 32]),
        ]
    }

    #[test]
    fn the_key_in_use_is_accepted_after_every_step_and_every_late_call() {
        let mut map = paired();
        let steps = [rotation_to(1), rotation_to(2)].concat();
        for done in 0..steps.len() {
            map.rotate_region_key(steps[done].clone()).unwrap();
            // The map applies a node's own proposal only once.
            for late in steps[..=done].iter().filter(|step| !matches!(step, RegionKeyStep::Prepare(_))) {
                let _ = map.rotate_region_key(late.clone());
                let used: u8 = map.regions.key.as_ref().unwrap().0.parse().unwrap();
                assert!(map.regions.with_key(&[used; 32]).is_some(), "{late:?} after step {done}");
            }
        }
        assert_eq!([0, 1, 2].map(|key| map.regions.with_key(&[key; 32]).is_some()), [false, false, true]);
    }

    #[test]
    fn no_key_is_used_before_every_region_has_accepted_it() {
        let mut map = paired();
        map.rotate_region_key(RegionKeyStep::Prepare(secret(1))).unwrap();
        assert!(map.use_region_key(secret(1), &[]).is_err());
        assert!(map.use_region_key(secret(2), &[ClusterId::default()]).is_err());
        assert_eq!(map.regions.key, Some(secret(0)));
    }
}
