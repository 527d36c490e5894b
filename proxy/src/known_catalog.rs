//! What is known of the database behind a gate: read when it opens, and again when something may have been defined.
//!
//! No statement waits for that. While something is being defined, and until a reading that began afterwards has ended,
//! nothing is known for certain. [`Presumed`] is what there is then.

use crate::sql::Catalog;
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// What the database may define: as it was read last, and what has been mentioned since.
#[derive(Debug, Default)]
pub struct Presumed {
    pub catalog: Arc<Catalog>,
    /// Variables of an application's own that something may make. PostgreSQL lists them nowhere.
    pub variables: Vec<Box<[u8]>>,
}

#[derive(Debug, Default)]
struct Known {
    number: u64,
    catalog: Option<Arc<Catalog>>,
    presumed: Arc<Presumed>,
}

#[derive(Debug, Default)]
struct Inner {
    /// How many are defining something.
    defining: u32,
    /// Counts what makes a reading that has begun worthless.
    changes: u64,
    /// The generation of the gate whose database is read.
    generation: u64,
    /// What is presumed while nothing is known.
    presumed: Arc<Presumed>,
}

/// The catalog of a gate's database, for all its sessions.
#[derive(Debug, Default)]
pub struct KnownCatalog {
    known: ArcSwap<Known>,
    inner: Mutex<Inner>,
    /// Counts what those who read have to look at.
    pub(crate) wake: watch::Sender<u64>,
    /// The generation whose database was read at least once.
    pub(crate) begun: watch::Sender<u64>,
}

/// Something is being defined. While this exists, and until the catalog was read again, nothing is known.
#[derive(Debug)]
pub struct Defining(Arc<KnownCatalog>);

impl Drop for Defining {
    fn drop(&mut self) {
        let mut inner = self.0.inner.lock();
        inner.defining -= 1;
        inner.changes += 1;
        drop(inner);
        self.0.wake.send_modify(|n| *n += 1);
    }
}

impl KnownCatalog {
    /// A number that is another one as soon as the catalog may have changed, and what is known. Cheap: asked for every
    /// statement.
    pub fn current(&self) -> (u64, Option<Arc<Catalog>>) {
        let known = self.known.load();
        (known.number, known.catalog.clone())
    }

    /// As [`KnownCatalog::current`], and what goes beyond it while that is nothing.
    pub fn presumed(&self) -> Arc<Presumed> {
        Arc::clone(&self.known.load().presumed)
    }

    /// Waits until the database of that generation was read for the first time: what a session does there before is known
    /// by half.
    pub async fn until_read(&self, generation: u64, limit: Duration) {
        let mut begun = self.begun.subscribe();
        // The sender is a part of this. Whoever waits in vain goes on with what is presumed.
        let _ = tokio::time::timeout(limit, begun.wait_for(|read| *read >= generation)).await;
    }

    /// A statement that may define something goes to the server, or the end of a transaction in which one did. `mentions`:
    /// the variables in what it defines.
    pub fn define(self: &Arc<Self>, mentions: &[Box<[u8]>]) -> Defining {
        let mut inner = self.inner.lock();
        inner.defining += 1;
        let known = &inner.presumed.variables;
        let new: Vec<_> = mentions.iter().filter(|name| !known.contains(name)).cloned().collect();
        if !new.is_empty() {
            let catalog = Arc::clone(&inner.presumed.catalog);
            inner.presumed = Arc::new(Presumed { catalog, variables: [&**known, &new].concat() });
        }
        self.forget(&mut inner);
        Defining(Arc::clone(self))
    }

    /// The server is not the one that was read.
    pub(crate) fn end_generation(&self) {
        let mut inner = self.inner.lock();
        inner.generation = 0;
        inner.presumed = Arc::default();
        self.forget(&mut inner);
        drop(inner);
        self.wake.send_modify(|n| *n += 1);
    }

    fn forget(&self, inner: &mut Inner) {
        inner.changes += 1;
        self.publish(inner, None);
    }

    fn publish(&self, inner: &Inner, catalog: Option<Arc<Catalog>>) {
        // Of no other gate's either: sessions remember by it what their statements do.
        static NUMBERS: AtomicU64 = AtomicU64::new(1);
        let number = NUMBERS.fetch_add(1, Ordering::Relaxed);
        self.known.store(Arc::new(Known { number, catalog, presumed: Arc::clone(&inner.presumed) }));
    }

    /// Whether nobody reads for that generation yet; from now on somebody does.
    pub(crate) fn begin_generation(&self, generation: u64) -> bool {
        let mut inner = self.inner.lock();
        let begins = inner.generation != generation;
        inner.generation = generation;
        begins
    }

    /// The changes that a reading which begins now knows of. None: somebody is defining something.
    pub(crate) fn begin_reading(&self) -> Option<u64> {
        let inner = self.inner.lock();
        (inner.defining == 0).then_some(inner.changes)
    }

    /// Whether what was read since then holds.
    pub(crate) fn end_reading(&self, since: u64, generation: u64, catalog: Catalog) -> bool {
        let mut inner = self.inner.lock();
        if inner.generation != generation {
            return false;
        }
        let holds = inner.changes == since;
        let mut variables = catalog.variables();
        let catalog = Arc::new(catalog);
        if !holds {
            // What was mentioned since may not be in it.
            variables.extend(inner.presumed.variables.iter().cloned());
            variables.sort_unstable();
            variables.dedup();
        }
        inner.presumed = Arc::new(Presumed { catalog: Arc::clone(&catalog), variables });
        self.publish(&inner, holds.then_some(catalog));
        self.begun.send_replace(generation);
        holds
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reading_counts_only_if_nothing_changed_since_it_began() {
        let catalog = Arc::new(KnownCatalog::default());
        assert!(catalog.begin_generation(1) && !catalog.begin_generation(1));
        let since = catalog.begin_reading().unwrap();
        assert!(catalog.end_reading(since, 1, Catalog::default()));
        let (number, known) = catalog.current();
        assert!(known.is_some());

        let first = catalog.define(&[]);
        let second = catalog.define(&[b"app.new"[..].into()]);
        assert_eq!(catalog.presumed().variables, [b"app.new"[..].into()]);
        assert!(catalog.current().0 != number && catalog.current().1.is_none());
        assert_eq!(catalog.begin_reading(), None);
        drop(first);
        assert_eq!(catalog.begin_reading(), None);
        drop(second);
        assert!(!catalog.end_reading(since, 1, Catalog::default()), "it began before");

        let since = catalog.begin_reading().unwrap();
        // Defined and done while it was read.
        drop(catalog.define(&[]));
        assert!(!catalog.end_reading(since, 1, Catalog::default()));
        assert!(!catalog.presumed().variables.is_empty());
        let since = catalog.begin_reading().unwrap();
        assert!(catalog.end_reading(since, 1, Catalog::default()) && catalog.current().1.is_some());
        assert!(catalog.presumed().variables.is_empty(), "the catalog would tell of it");

        let since = catalog.begin_reading().unwrap();
        catalog.end_generation();
        assert!(catalog.current().1.is_none());
        assert!(!catalog.end_reading(since, 1, Catalog::default()), "of another server");
    }
}
