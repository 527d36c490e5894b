//! Places for connections that have not proved who they are, shared fairly among addresses.
//!
//! While there is room, anybody gets one. When all are taken, the address with the most places loses its oldest, so
//! silent connections keep nobody out but those of their own address, and those for a moment only.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// How long a connection is safe from newcomers whose address has as many places as its own.
const GRACE: Duration = Duration::from_secs(1);

/// What counts as one address: whoever has an IPv6 address has its whole /64.
pub fn origin(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(six) => Ipv6Addr::from_bits(six.to_bits() & !u128::from(u64::MAX)).into(),
        four => four,
    }
}

pub struct Places {
    limit: usize,
    taken: Mutex<TakenPlaces>,
}

#[derive(Default)]
struct TakenPlaces {
    /// Oldest first.
    by_origin: BTreeMap<Option<IpAddr>, BTreeMap<u64, (Instant, CancellationToken)>>,
    count: usize,
    serial: u64,
}

/// Given back on drop.
pub struct Place {
    places: Arc<Places>,
    origin: Option<IpAddr>,
    serial: u64,
    /// Cancelled when the place has gone to another connection. This one must then close.
    pub lost: CancellationToken,
}

impl Places {
    pub fn new(limit: usize) -> Arc<Places> {
        Arc::new(Places { limit, taken: Mutex::default() })
    }

    pub fn take(self: &Arc<Self>, address: Option<IpAddr>, now: Instant) -> Option<Place> {
        let (origin, mut taken) = (address.map(origin), self.taken.lock());
        if taken.count >= self.limit {
            let own = taken.by_origin.get(&origin).map_or(0, BTreeMap::len);
            let oldest = |(origin, held): (&Option<IpAddr>, &BTreeMap<u64, (Instant, _)>)| {
                held.first_key_value()
                    .map(|(serial, (since, _))| (held.len(), std::cmp::Reverse(*serial), *since, *origin))
            };
            let (most, serial, since, greediest) = taken.by_origin.iter().filter_map(oldest).max()?;
            if most <= own + 1 && now < since + GRACE {
                return None;
            }
            taken.remove(greediest, serial.0)?.cancel();
        }
        (taken.count, taken.serial) = (taken.count + 1, taken.serial + 1);
        let (serial, lost) = (taken.serial, CancellationToken::new());
        taken.by_origin.entry(origin).or_default().insert(serial, (now, lost.clone()));
        Some(Place { places: self.clone(), origin, serial, lost })
    }
}

impl TakenPlaces {
    fn remove(&mut self, origin: Option<IpAddr>, serial: u64) -> Option<CancellationToken> {
        let held = self.by_origin.get_mut(&origin)?;
        let (_, lost) = held.remove(&serial)?;
        if held.is_empty() {
            self.by_origin.remove(&origin);
        }
        self.count -= 1;
        Some(lost)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.places.taken.lock().remove(self.origin, self.serial);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_greediest_address_makes_room() {
        let (places, now) = (Places::new(4), Instant::now());
        let take = |address: &str, at| places.take(address.parse().ok(), at);
        let greedy = Vec::from_iter((1..=4).map(|host| take(&format!("2001:db8::{host}"), now).unwrap()));
        let lost = || Vec::from_iter(greedy.iter().map(|place| place.lost.is_cancelled()));
        assert!(take("2001:db8::5", now).is_none());
        let others = [take("192.0.2.1", now).unwrap(), take("::ffff:192.0.2.1", now).unwrap()];
        assert_eq!(lost(), [true, true, false, false]);
        assert!(take("192.0.2.1", now).is_none(), "both have their half");
        let late = take("2001:db8::5", now + GRACE).unwrap();
        assert_eq!(lost(), [true, true, true, false]);
        drop((greedy, others, late));
        assert!(places.taken.lock().by_origin.is_empty() && places.taken.lock().count == 0);
    }
}
