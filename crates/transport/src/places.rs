//! The places for a port's connections, shared fairly among parties: addresses before a login, and identities after it.
//!
//! While there is room, anybody gets one. When all are taken, the party with the most places loses its oldest, so one
//! party's connections keep nobody out but that party.

use parking_lot::Mutex;
use quorate_model::roster::Fingerprint;
use quorate_model::{NodeId, ServerId};
use std::cmp::Reverse;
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

/// Whose connections are counted together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Party {
    Address(Option<IpAddr>),
    Login(Box<str>),
    Server(ServerId),
    Node(NodeId),
    Region(Fingerprint),
}

impl Party {
    pub fn at(address: Option<IpAddr>) -> Party {
        Party::Address(address.map(origin))
    }
}

/// A connection that has a say in which of its party's places is lost. The methods run under the lock of the places.
pub trait Occupant: Send + Sync {
    /// An exempt connection never loses its place.
    fn is_exempt(&self) -> bool {
        false
    }

    /// A busy connection loses its place only if its party has no idle one.
    fn is_busy(&self) -> bool {
        false
    }

    /// Closes a connection that does not wait for [`Place::lost`].
    fn evict(&self) {}
}

pub struct Places {
    limit: usize,
    /// How long a connection is safe from a party that holds as many places as its own.
    grace: Duration,
    taken: Mutex<TakenPlaces>,
}

#[derive(Default)]
struct TakenPlaces {
    /// Oldest first.
    by_party: BTreeMap<Party, BTreeMap<u64, TakenPlace>>,
    count: usize,
    serial: u64,
}

struct TakenPlace {
    since: Instant,
    lost: CancellationToken,
    occupant: Option<Arc<dyn Occupant>>,
}

/// Given back on drop.
pub struct Place {
    places: Arc<Places>,
    party: Party,
    serial: u64,
    /// Cancelled when the place has gone to another connection. This one must then close.
    pub lost: CancellationToken,
}

impl Places {
    /// For connections that have not logged in.
    pub fn new(limit: usize) -> Arc<Places> {
        Places::with_grace(limit, GRACE)
    }

    /// For connections that have logged in. One of them gives way only to a party that then holds no more than its own.
    pub fn for_sessions(limit: usize) -> Arc<Places> {
        Places::with_grace(limit, Duration::MAX)
    }

    pub fn with_grace(limit: usize, grace: Duration) -> Arc<Places> {
        Arc::new(Places { limit, grace, taken: Mutex::default() })
    }

    pub fn take(self: &Arc<Self>, address: Option<IpAddr>, now: Instant) -> Option<Place> {
        self.take_for(Party::at(address), None, now)
    }

    pub fn take_for(
        self: &Arc<Self>,
        party: Party,
        occupant: Option<Arc<dyn Occupant>>,
        now: Instant,
    ) -> Option<Place> {
        let mut taken = self.taken.lock();
        if taken.count >= self.limit {
            let (greediest, serial) = taken.victim(&party, self.grace, now)?;
            let victim = taken.remove(&greediest, serial)?;
            victim.lost.cancel();
            victim.occupant.inspect(|occupant| occupant.evict());
        }
        taken.count += 1;
        taken.serial += 1;
        let serial = taken.serial;
        let lost = CancellationToken::new();
        let place = TakenPlace { since: now, lost: lost.clone(), occupant };
        taken.by_party.entry(party.clone()).or_default().insert(serial, place);
        Some(Place { places: self.clone(), party, serial, lost })
    }

    pub fn held_by(&self, party: &Party) -> usize {
        self.taken.lock().held_by(party)
    }
}

impl TakenPlaces {
    fn held_by(&self, party: &Party) -> usize {
        self.by_party.get(party).map_or(0, BTreeMap::len)
    }

    fn victim(&self, newcomer: &Party, grace: Duration, now: Instant) -> Option<(Party, u64)> {
        let candidates = self.by_party.iter().filter_map(|(party, held)| {
            let (serial, oldest) = evictable(held).next()?;
            Some((held.len(), Reverse(*serial), oldest.since, party))
        });
        let (most, Reverse(oldest), since, greediest) = candidates.max()?;
        if most <= self.held_by(newcomer) + 1 && now.saturating_duration_since(since) < grace {
            return None;
        }
        let idle = evictable(self.by_party.get(greediest)?)
            .find(|(_, place)| place.occupant.as_ref().is_none_or(|occupant| !occupant.is_busy()));
        Some((greediest.clone(), idle.map_or(oldest, |(serial, _)| *serial)))
    }

    fn remove(&mut self, party: &Party, serial: u64) -> Option<TakenPlace> {
        let held = self.by_party.get_mut(party)?;
        let place = held.remove(&serial)?;
        if held.is_empty() {
            self.by_party.remove(party);
        }
        self.count -= 1;
        Some(place)
    }
}

fn evictable(held: &BTreeMap<u64, TakenPlace>) -> impl Iterator<Item = (&u64, &TakenPlace)> {
    held.iter().filter(|(_, place)| place.occupant.as_ref().is_none_or(|occupant| !occupant.is_exempt()))
}

impl Drop for Place {
    fn drop(&mut self) {
        self.places.taken.lock().remove(&self.party, self.serial);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_session_gives_way_only_to_a_smaller_party_and_an_idle_one_first() {
        struct Busy;
        impl Occupant for Busy {
            fn is_busy(&self) -> bool {
                true
            }
        }
        let places = Places::for_sessions(3);
        let now = Instant::now();
        let take = |node, at| places.take_for(Party::Node(NodeId(node)), None, at);
        let busy = places.take_for(Party::Node(NodeId(1)), Some(Arc::new(Busy)), now);
        let held = [busy, take(1, now), take(1, now)].map(Option::unwrap);
        let later = now + 1_000 * GRACE;
        assert!(take(1, later).is_none());
        let _second = take(2, later).unwrap();
        assert!(take(2, later).is_none());
        assert_eq!(held.each_ref().map(|place| place.lost.is_cancelled()), [false, true, false]);
    }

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
        assert!(places.taken.lock().by_party.is_empty() && places.taken.lock().count == 0);
    }
}
