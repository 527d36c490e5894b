//! Checks whether PostgreSQL can open a relation's file, such as one that an error in its log has named.
//!
//! A tenant can raise any error, so the log only says where to look. The proof is the file's permissions, or the
//! daemon's own read through PostgreSQL, which has the same user as the failed query.

use super::Instance;
use super::error::InstanceError;
use super::files::blocking;
use quorate_model::damage::Damage;
use quorate_model::relation::RelationFile;
use quorate_pg_files::page::PAGE_BYTES;
use quorate_pg_files::relation;
use quorate_pg_files::suspect_file::SuspectFile;
use std::collections::VecDeque;
use std::time::Duration;

const WHAT: &str = "checking a file";
const DEADLINE: Duration = Duration::from_secs(5);
/// An operator's recursive `chown` or `chmod` may be under way.
const RECHECK_PAUSE: Duration = Duration::from_secs(1);
/// PostgreSQL reads at most this many pages at once.
const READ_PAGES: usize = 128;
/// Further files are ignored while this many wait. A real error recurs.
const MAX_SUSPECTS: usize = 16;

/// The files that wait for their check, each once and the oldest first.
#[derive(Default)]
pub(super) struct SuspectFiles(pub VecDeque<SuspectFile>);

impl SuspectFiles {
    pub fn add(&mut self, suspect: SuspectFile) {
        if self.0.len() < MAX_SUSPECTS && self.0.iter().all(|known| known.file != suspect.file) {
            self.0.push_back(suspect);
        }
    }
}

pub(crate) fn forbidden_file(file: RelationFile) -> Damage {
    Damage { reason: format!("the owner or permissions of {file} keep PostgreSQL out"), ..Damage::default() }
}

impl Instance {
    /// The first of these files that PostgreSQL may not open, both now and after a pause.
    pub(crate) async fn find_forbidden(
        &self,
        mut files: Vec<RelationFile>,
    ) -> Result<Option<RelationFile>, InstanceError> {
        let data = self.inner.paths.data.clone();
        let user = self.inner.user.uid();
        blocking(WHAT, move || {
            let is_forbidden = |file: &RelationFile| relation::is_forbidden(&data, user, *file);
            files.retain(is_forbidden);
            if !files.is_empty() {
                std::thread::sleep(RECHECK_PAUSE);
            }
            Ok(files.into_iter().find(is_forbidden))
        })
        .await
    }

    /// On a primary: checks one file, and returns its damage if there is any.
    pub async fn check_suspect_file(&self) -> Result<Option<Damage>, InstanceError> {
        let Some(SuspectFile { file, page }) = self.inner.suspect_files.lock().0.pop_front() else {
            return Ok(None);
        };
        if self.find_forbidden(vec![file]).await?.is_some() {
            return Ok(Some(forbidden_file(file)));
        }
        let offset = u64::from(page) * PAGE_BYTES as u64;
        let bytes = READ_PAGES * PAGE_BYTES;
        let read = format!("SELECT length(pg_read_binary_file('{file}', {offset}, {bytes}))");
        let mut damage = None;
        // A missing file counts only if its relation exists before and after the second read, because a tenant may
        // create or drop it meanwhile.
        for _ in 0..2 {
            let (sqlstate, reason) = match self.inner.sessions.rows(WHAT, &read, DEADLINE).await {
                Err(InstanceError::Sql { sqlstate, message, .. }) => (sqlstate, message),
                other => return other.map(|_| None),
            };
            let short_file = match sqlstate.as_str() {
                "42501" | "58030" => None,
                // Other forks and later segments need not exist.
                "58P01" if file.fork == 0 && file.segment == 0 => Some(file.to_string()),
                _ => return Ok(None),
            };
            if short_file.is_some() && self.ask_if_in_use(file).await? != Some(true) {
                return Ok(None);
            }
            damage = Some(Damage { reason, short_file, ..Damage::default() });
        }
        Ok(damage)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_a_repeated_nor_a_later_error_displaces_a_waiting_file() {
        let mut suspects = SuspectFiles::default();
        for (page, node) in (0..).zip([1; 100].into_iter().chain(2..100)) {
            suspects.add(SuspectFile { file: RelationFile { database: 5, node, fork: 0, segment: 0 }, page });
        }
        assert!(suspects.0.iter().map(|suspect| suspect.file.node).eq(1..=MAX_SUSPECTS as u32));
    }
}
