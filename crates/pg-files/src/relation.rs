//! Lists and reads the files of an instance's tables and indexes. Everything here blocks.

use crate::no_links;
use crate::page::{self, PAGE_BYTES};
use quorate_model::relation::{FORKS, PagesRead, RelationFile};
use rustix::fs::OFlags;
use rustix::io::Errno;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

/// Of one file of a relation.
pub(crate) const SEGMENT_PAGES: u32 = 131_072;
const CHUNK_BYTES: usize = 128 * PAGE_BYTES;
/// Of one read. Any that is damage condemns the replica.
const MAX_ZERO_RUNS: usize = 16;
const OWNER_READS_AND_WRITES: u32 = 0o600;
const GROUP_OR_OTHERS_WRITE: u32 = 0o022;

pub(crate) fn parse(database: u32, name: &str) -> Option<RelationFile> {
    let (name, segment) = name.split_once('.').unwrap_or((name, "0"));
    let (node, fork) = name.split_at(name.find('_').unwrap_or(name.len()));
    let fork = FORKS.iter().position(|known| *known == fork)? as u8;
    Some(RelationFile { database, node: node.parse().ok()?, fork, segment: segment.parse().ok()? })
}

/// Each file with its whole pages. Temporary relations are left out.
pub fn list(data: &Path) -> io::Result<Vec<(RelationFile, u32)>> {
    let mut directories = vec![(0, data.join("global"))];
    for entry in no_links::read_dir(&data.join("base"))? {
        let name = entry?.file_name();
        let database = name.to_str().and_then(|name| name.parse().ok());
        directories.extend(database.map(|database| (database, data.join("base").join(name))));
    }
    let mut files = Vec::new();
    for (database, directory) in directories {
        for entry in no_links::read_dir(&directory)? {
            let entry = entry?;
            let file = entry.file_name().to_str().and_then(|name| parse(database, name));
            // It may have been dropped just now.
            let pages = entry.metadata().ok().map(|found| (found.len() / PAGE_BYTES as u64) as u32);
            files.extend(file.zip(pages));
        }
    }
    Ok(files)
}

/// Whether the owner or the permissions of a file or its directory keep out PostgreSQL, which runs as `user` and opens
/// every relation for reading and writing. A daemon that runs as root cannot tell this by opening the file.
pub fn is_forbidden(data: &Path, user: u32, file: RelationFile) -> bool {
    let forbids = |found: std::fs::Metadata| match found.uid() == user {
        true => found.mode() & OWNER_READS_AND_WRITES != OWNER_READS_AND_WRITES,
        false => found.mode() & GROUP_OR_OTHERS_WRITE == 0,
    };
    data.join(file.to_string()).ancestors().take(2).any(|path| path.symlink_metadata().is_ok_and(forbids))
}

/// Reads those of the pages that exist. A page that is being written can look bad once.
pub fn read(data: &Path, file: RelationFile, pages: Range<u32>) -> io::Result<PagesRead> {
    let mut found = PagesRead::default();
    let opened = match no_links::open(&data.join(file.to_string())) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(found),
        Err(error) if is_damage(&error) => return Ok(PagesRead { bad: Some(pages), ..found }),
        opened => opened?,
    };
    if is_forbidden(data, data.metadata()?.uid(), file) {
        return Ok(PagesRead { bad: Some(pages), ..found });
    }
    // This reads the disk itself, and evicts nothing from the page cache. Some file systems refuse it.
    let _ = rustix::fs::fcntl_setfl(&opened, OFlags::DIRECT);
    let mut buffer = vec![0; CHUNK_BYTES.min(pages.len() * PAGE_BYTES) + PAGE_BYTES];
    let aligned = buffer.as_ptr().align_offset(PAGE_BYTES);
    let mut number = pages.start;
    while number < pages.end {
        let wanted = CHUNK_BYTES.min((pages.end - number) as usize * PAGE_BYTES);
        let chunk = &mut buffer[aligned..aligned + wanted];
        let length = match opened.read_at(chunk, u64::from(number) * PAGE_BYTES as u64) {
            Err(error) if is_damage(&error) => {
                found.bad.get_or_insert(number..number + (wanted / PAGE_BYTES) as u32);
                return Ok(found);
            }
            length => length?,
        };
        for page in chunk[..length].as_chunks::<PAGE_BYTES>().0 {
            note(&mut found, page, number, file.segment.wrapping_mul(SEGMENT_PAGES));
            number += 1;
        }
        if length < wanted {
            break;
        }
    }
    Ok(found)
}

/// File systems report their own corruption as EUCLEAN or EBADMSG. A forbidden file is as useless as a corrupt one.
fn is_damage(error: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::IO | Errno::UCLEAN | Errno::BADMSG | Errno::ACCESS | Errno::PERM)
    )
}

fn note(found: &mut PagesRead, page: &[u8; PAGE_BYTES], number: u32, first_of_file: u32) {
    found.count += 1;
    let runs = found.zero_runs.len();
    if *page == [0; PAGE_BYTES] {
        match found.zero_runs.last_mut() {
            Some(run) if run.end == number => run.end += 1,
            _ if runs < MAX_ZERO_RUNS => found.zero_runs.push(number..number + 1),
            _ => {}
        }
    } else if page::is_intact(page, first_of_file.wrapping_add(number)) {
        found.first_logged = found.first_logged.or(page::lsn(page).map(|lsn| (number, lsn)));
    } else {
        found.bad.get_or_insert(number..number + 1);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_file_that_postgres_cannot_open_is_damaged() {
        let data = tempfile::tempdir().unwrap();
        let file = RelationFile { database: 5, node: 2601, fork: 0, segment: 0 };
        let path = data.path().join(file.to_string());
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, [0; PAGE_BYTES]).unwrap();
        assert_eq!(read(data.path(), file, 0..1).unwrap().bad, None);
        let directory = path.parent().unwrap();
        for (changed, forbidden, usual) in
            [(&*path, 0o000, 0o600), (&path, 0o400, 0o600), (directory, 0o500, 0o700)]
        {
            for (mode, bad) in [(forbidden, Some(0..1)), (usual, None)] {
                std::fs::set_permissions(changed, std::fs::Permissions::from_mode(mode)).unwrap();
                assert_eq!(read(data.path(), file, 0..1).unwrap().bad, bad, "{changed:?} with {mode:o}");
            }
        }
        assert!(is_forbidden(data.path(), path.metadata().unwrap().uid() + 1, file));
    }

    #[test]
    fn only_the_files_of_permanent_relations_are_listed_and_each_by_its_name() {
        let data = tempfile::tempdir().unwrap();
        let names =
            ["base/5/16400", "base/5/16400.2", "base/5/16400_fsm", "base/5/16400_vm.1", "global/1262"];
        let others =
            ["base/5/t3_16400", "base/5/PG_VERSION", "base/5/pg_internal.init.77", "base/pgsql_tmp/7"];
        for name in names.iter().chain(&others) {
            std::fs::create_dir_all(data.path().join(name).parent().unwrap()).unwrap();
            std::fs::write(data.path().join(name), [&[0; 2 * PAGE_BYTES][..], &[7; PAGE_BYTES + 5]].concat())
                .unwrap();
        }
        let files = list(data.path()).unwrap();
        let mut listed = Vec::from_iter(files.iter().map(|(file, _)| file.to_string()));
        listed.sort();
        assert_eq!(listed, names);
        let PagesRead { count, bad, zero_runs, first_logged } = read(data.path(), files[0].0, 0..9).unwrap();
        assert_eq!(
            (files[0].1, count, bad, zero_runs.first(), first_logged),
            (3, 3, Some(2..3), Some(&(0..2)), None)
        );
    }
}
