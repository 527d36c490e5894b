//! redb panics on some damaged files. That becomes an error here.

use super::error::DiskError;
use std::cell::Cell;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

thread_local!(static IS_CATCHING: Cell<bool> = const { Cell::new(false) });

/// The panic is not printed.
pub(super) fn catch_panic<T>(read: impl FnOnce() -> Result<T, DiskError>) -> Result<T, DiskError> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            if !IS_CATCHING.get() {
                print(panic);
            }
        }));
    });
    IS_CATCHING.set(true);
    let outcome = panic::catch_unwind(AssertUnwindSafe(read));
    IS_CATCHING.set(false);
    outcome.unwrap_or_else(|_| {
        Err(redb::StorageError::Corrupted("its pages are inconsistent".to_owned()).into())
    })
}
