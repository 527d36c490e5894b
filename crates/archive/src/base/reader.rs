//! Reads a running standby's data directory. Files may grow, shrink or vanish meanwhile, which replay mends. All of it blocks.

use super::BaseProgress;
use super::files::{self, CONTROL_FILE};
use super::manifest::block_bytes;
use super::packer::Packer;
use crate::error::{ArchiveError, ArchiveResult};
use quorate_pg_files::no_links;
use quorate_pg_files::page::{self, PAGE_BYTES};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;
use tokio::sync::watch;

/// A read beside a write may see half of each, but not for so long.
const REREADS: u32 = 20;
const REREAD_PAUSE: Duration = Duration::from_millis(10);
/// PostgreSQL's own directories are two deep.
const MAX_DEPTH: usize = 8;
const MAX_NAMED: usize = 20;

#[derive(Default)]
struct Listing {
    directories: Vec<String>,
    /// With their sizes. What is added behind that comes from the log.
    files: Vec<(String, u64)>,
    left_out: Vec<String>,
}

/// Returns some of what was left out for being foreign.
pub fn copy(
    data: &Path,
    has_checksums: bool,
    packer: &mut Packer,
    progress: &watch::Sender<BaseProgress>,
) -> ArchiveResult<Vec<String>> {
    let mut listing = Listing::default();
    listing.add(data, "")?;
    progress.send_modify(|progress| progress.total_bytes = listing.files.iter().map(|file| file.1).sum());
    listing.directories.into_iter().for_each(|directory| packer.add_directory(directory));
    let size = block_bytes(progress.borrow().total_bytes);
    let mut block = Vec::with_capacity(size);
    for (name, bytes) in listing.files.iter().filter(|(name, _)| name != CONTROL_FILE) {
        let path = data.join(name);
        let Some(file) = unless_gone(no_links::open(&path)).map_err(ArchiveError::file(&path))? else {
            continue;
        };
        let first_page = files::first_page(name).filter(|_| has_checksums);
        packer.begin_file(name);
        for offset in (0..*bytes).step_by(size) {
            block.clear();
            (&file)
                .take((bytes - offset).min(size as u64))
                .read_to_end(&mut block)
                .map_err(ArchiveError::file(&path))?;
            if let Some(first) = first_page
                && let Some(page) =
                    first_bad_page(&file, offset, first, &mut block).map_err(ArchiveError::file(&path))?
            {
                return Err(ArchiveError::BadPage { file: name.clone(), page });
            }
            packer.add_block(&block)?;
            progress.send_modify(|progress| progress.read_bytes += block.len() as u64);
            if block.len() < size {
                break;
            }
        }
    }
    // Last, because it says how far a copy must replay to be consistent.
    let control = control_file(&data.join(CONTROL_FILE))?;
    packer.add_file(CONTROL_FILE, &control)?;
    progress.send_modify(|progress| progress.read_bytes = progress.total_bytes);
    listing.left_out.truncate(MAX_NAMED);
    Ok(listing.left_out)
}

fn unless_gone<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

impl Listing {
    fn add(&mut self, data: &Path, directory: &str) -> ArchiveResult<()> {
        let path = data.join(directory);
        let list = || {
            let mut entries = BTreeMap::new();
            for entry in unless_gone(no_links::read_dir(&path))?.into_iter().flatten() {
                let entry = entry?;
                let name = entry.file_name().to_string_lossy().into_owned();
                entries.extend(unless_gone(entry.metadata())?.map(|metadata| (name, metadata)));
            }
            Ok(entries)
        };
        let entries = list().map_err(ArchiveError::file(&path))?;
        if directory == "pg_tblspc" && !entries.is_empty() {
            return Err(ArchiveError::Source("it has a tablespace".to_owned()));
        }
        let names = BTreeSet::from_iter(entries.keys().cloned());
        for (name, metadata) in
            entries.into_iter().filter(|(name, _)| files::is_wanted(directory, name, &names))
        {
            let below = if directory.is_empty() { name.clone() } else { format!("{directory}/{name}") };
            if !files::is_plain(&name) || below.split('/').count() > MAX_DEPTH {
                self.left_out.push(below);
            } else if files::is_emptied(&below) {
                self.directories.push(below);
            } else if metadata.is_dir() {
                self.directories.push(below.clone());
                self.add(data, &below)?;
            } else if metadata.is_file() {
                self.files.push((below, metadata.len()));
            } else if directory.starts_with("base")
                || directory == "global"
                || ["base", "global"].contains(&&*below)
            {
                // The backup would lack data.
                return Err(ArchiveError::Source(format!("{below} is a link or a special file")));
            } else {
                self.left_out.push(below);
            }
        }
        Ok(())
    }
}

/// Reads torn pages again, in place. Returns the number within the file of one that stays wrong.
fn first_bad_page(file: &File, offset: u64, first_page: u32, block: &mut [u8]) -> io::Result<Option<u64>> {
    'pages: for (page, index) in
        block.as_chunks_mut::<PAGE_BYTES>().0.iter_mut().zip(offset / PAGE_BYTES as u64..)
    {
        for _ in 0..REREADS {
            if page::is_intact(page, first_page.wrapping_add(index as u32)) {
                continue 'pages;
            }
            std::thread::sleep(REREAD_PAUSE);
            match file.read_exact_at(page, index * PAGE_BYTES as u64) {
                // The file was cut, and so will its copy be.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => page.fill(0),
                read => read?,
            }
        }
        return Ok(Some(index));
    }
    Ok(None)
}

/// The server rewrites it in place, so it is read until it is the same twice.
fn control_file(path: &Path) -> ArchiveResult<Vec<u8>> {
    let mut last = Vec::new();
    for _ in 0..REREADS {
        let read = no_links::read(path).map_err(ArchiveError::file(path))?;
        if read == last && !read.is_empty() {
            return Ok(read);
        }
        last = read;
    }
    Err(ArchiveError::Source(format!("{CONTROL_FILE} keeps changing")))
}
