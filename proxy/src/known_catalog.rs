//! The cached catalog of a gate's database, invalidated by DDL.
//!
//! Statements never wait for it. It is unknown from the start of DDL until a read that began afterwards
//! completes; sessions use [`PresumedCatalog`] meanwhile.

use crate::sql::Catalog;
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// The last catalog read, plus the variables that DDL has mentioned since.
#[derive(Debug, Default)]
pub struct PresumedCatalog {
    pub catalog: Arc<Catalog>,
    /// Custom variables that database objects may set. PostgreSQL does not list them.
    pub variables: Vec<Box<[u8]>>,
    /// Some while only [plain DDL](crate::sql::TextAnalysis::is_plain_ddl) has followed a valid read, so that `catalog` lacks
    /// nothing but sequences and writes. After other DDL, the next read gets another number.
    pub basis: Option<u64>,
}

#[derive(Debug, Default)]
struct Known {
    number: u64,
    catalog: Option<Arc<Catalog>>,
    presumed: Arc<PresumedCatalog>,
}

#[derive(Debug, Default)]
struct Inner {
    /// Live [`DdlGuard`]s.
    defining: u32,
    /// Counts the events that invalidate a read in progress.
    changes: u64,
    /// The generation of the gate whose database is read.
    generation: u64,
    presumed: Arc<PresumedCatalog>,
}

/// The catalog of a gate's database, for all its sessions.
#[derive(Debug, Default)]
pub struct KnownCatalog {
    known: ArcSwap<Known>,
    inner: Mutex<Inner>,
    /// Wakes the task that reads the catalog.
    pub(crate) wake: watch::Sender<u64>,
    /// The generation whose database was read at least once.
    pub(crate) begun: watch::Sender<u64>,
}

/// Marks DDL in progress. The catalog is unknown until this is dropped and it was read again.
#[derive(Debug)]
pub struct DdlGuard(Arc<KnownCatalog>);

impl Drop for DdlGuard {
    fn drop(&mut self) {
        let mut inner = self.0.inner.lock();
        inner.defining -= 1;
        inner.changes += 1;
        drop(inner);
        self.0.wake.send_modify(|n| *n += 1);
    }
}

impl KnownCatalog {
    /// The catalog, if known, and a version that changes whenever it may have. Called for every statement.
    pub fn current(&self) -> (u64, Option<Arc<Catalog>>) {
        let known = self.known.load();
        (known.number, known.catalog.clone())
    }

    /// The best guess while [`KnownCatalog::current`] has no catalog.
    pub fn presumed(&self) -> Arc<PresumedCatalog> {
        Arc::clone(&self.known.load().presumed)
    }

    /// Waits for the generation's first read. Effects of earlier statements are only partly known.
    pub async fn until_read(&self, generation: u64, limit: Duration) {
        let mut begun = self.begun.subscribe();
        // After a timeout the session continues with the presumed catalog.
        let _ = tokio::time::timeout(limit, begun.wait_for(|read| *read >= generation)).await;
    }

    /// Called when possible DDL, or the end of its transaction, is sent. `mentions`: the variables in its
    /// text. `basis`: that by which all of the transaction's DDL is plain.
    pub fn define(self: &Arc<Self>, mentions: &[Box<[u8]>], basis: Option<u64>) -> DdlGuard {
        let mut inner = self.inner.lock();
        inner.defining += 1;
        let known = &inner.presumed.variables;
        let new: Vec<_> = mentions.iter().filter(|name| !known.contains(name)).cloned().collect();
        let basis = inner.presumed.basis.filter(|now| Some(*now) == basis);
        if !new.is_empty() || basis != inner.presumed.basis {
            let catalog = Arc::clone(&inner.presumed.catalog);
            inner.presumed =
                Arc::new(PresumedCatalog { catalog, variables: [&**known, &new].concat(), basis });
        }
        self.forget(&mut inner);
        DdlGuard(Arc::clone(self))
    }

    /// Discards the catalog, because the instance changed.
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
        let number = new_number();
        self.known.store(Arc::new(Known { number, catalog, presumed: Arc::clone(&inner.presumed) }));
    }

    /// Returns true if the caller must start the reader for this generation.
    pub(crate) fn begin_generation(&self, generation: u64) -> bool {
        let mut inner = self.inner.lock();
        let begins = inner.generation != generation;
        inner.generation = generation;
        begins
    }

    /// The change count at the start of a read. None while DDL is in progress.
    pub(crate) fn begin_reading(&self) -> Option<u64> {
        let inner = self.inner.lock();
        (inner.defining == 0).then_some(inner.changes)
    }

    /// Stores a read and returns whether it is still valid.
    pub(crate) fn end_reading(&self, since: u64, generation: u64, catalog: Catalog) -> bool {
        let mut inner = self.inner.lock();
        if inner.generation != generation {
            return false;
        }
        let holds = inner.changes == since;
        let mut variables = catalog.variables();
        let catalog = Arc::new(catalog);
        if !holds {
            // The read may lack variables that were mentioned since it began.
            variables.extend(inner.presumed.variables.iter().cloned());
            variables.sort_unstable();
            variables.dedup();
        }
        let basis = inner.presumed.basis.or_else(|| holds.then(new_number));
        inner.presumed = Arc::new(PresumedCatalog { catalog: Arc::clone(&catalog), variables, basis });
        self.publish(&inner, holds.then_some(catalog));
        self.begun.send_replace(generation);
        holds
    }
}

/// Unique across gates, because sessions move with what they know under it.
fn new_number() -> u64 {
    static NUMBERS: AtomicU64 = AtomicU64::new(1);
    NUMBERS.fetch_add(1, Ordering::Relaxed)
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

        let first = catalog.define(&[], None);
        let second = catalog.define(&[b"app.new"[..].into()], None);
        assert_eq!(catalog.presumed().variables, [b"app.new"[..].into()]);
        assert!(catalog.current().0 != number && catalog.current().1.is_none());
        assert_eq!(catalog.begin_reading(), None);
        drop(first);
        assert_eq!(catalog.begin_reading(), None);
        drop(second);
        assert!(!catalog.end_reading(since, 1, Catalog::default()), "it began before");

        let since = catalog.begin_reading().unwrap();
        // DDL starts and ends during the read.
        drop(catalog.define(&[], None));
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
