//! Which files of a data directory belong in a backup, by PostgreSQL's rules for low-level backups. Pure.

use std::collections::BTreeSet;

pub const CONTROL_FILE: &str = "global/pg_control";
/// Of a relation's files of 1 GiB.
const PAGES_A_FILE: u32 = 131_072;

/// The server needs these directories, but nothing in them.
pub fn is_emptied(directory: &str) -> bool {
    [
        "pg_wal",
        "pg_replslot",
        "pg_dynshmem",
        "pg_notify",
        "pg_serial",
        "pg_snapshots",
        "pg_stat_tmp",
        "pg_subtrans",
    ]
    .contains(&directory)
}

/// A name that stays one word in a manifest and a shell, and stays in its directory.
pub fn is_plain(name: &str) -> bool {
    let is_usual = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    !name.is_empty() && !name.starts_with(['.', '-']) && name.bytes().all(is_usual)
}

struct RelationFile<'a> {
    relation: &'a str,
    fork: &'a str,
    number: u32,
}

fn relation_file<'a>(directory: &str, name: &'a str) -> Option<RelationFile<'a>> {
    let (stem, number) = name.split_once('.').unwrap_or((name, "0"));
    let (relation, fork) = stem.split_once('_').unwrap_or((stem, ""));
    let is_relation = (directory == "global" || directory.starts_with("base/"))
        && relation.parse::<u32>().is_ok()
        && ["", "fsm", "vm", "init"].contains(&fork);
    is_relation.then_some(RelationFile { relation, fork, number: number.parse().ok()? })
}

/// `names` is all that the directory holds.
pub fn is_wanted(directory: &str, name: &str, names: &BTreeSet<String>) -> bool {
    const OF_THE_RUN: [&str; 8] = [
        "postmaster.pid",
        "postmaster.opts",
        "standby.signal",
        "recovery.signal",
        "backup_label",
        "backup_label.old",
        "backup_manifest",
        "tablespace_map",
    ];
    let is_temporary = name.starts_with("pgsql_tmp")
        || name.starts_with("pg_internal.init")
        || name
            .strip_prefix('t')
            .and_then(|rest| rest.split_once('_'))
            .is_some_and(|(_, rest)| relation_file(directory, rest).is_some());
    let is_unlogged = relation_file(directory, name)
        .is_some_and(|file| file.fork != "init" && names.contains(&format!("{}_init", file.relation)));
    !(is_temporary || is_unlogged || directory.is_empty() && OF_THE_RUN.contains(&name))
}

/// The number of the file's first page, if its pages are checked. The free space map is not logged, so a crash may tear it.
pub fn first_page(path: &str) -> Option<u32> {
    let (directory, name) = path.rsplit_once('/')?;
    relation_file(directory, name).filter(|file| file.fork != "fsm")?.number.checked_mul(PAGES_A_FILE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_start_would_throw_away_is_left_out() {
        let names =
            ["7", "7.1", "7_init", "7_vm", "70", "t3_9", "t3_9_fsm", "pg_internal.init", "pg_filenode.map"];
        let all = BTreeSet::from(names.map(str::to_owned));
        let wanted = Vec::from_iter(names.into_iter().filter(|name| is_wanted("base/5", name, &all)));
        assert_eq!(wanted, ["7_init", "70", "pg_filenode.map"]);
        let paths = ["base/5/7.2", "global/7_vm", "base/5/7_fsm", "pg_xact/0000", CONTROL_FILE];
        assert_eq!(paths.map(first_page), [Some(262_144), Some(0), None, None, None]);
        assert_eq!(["..", "a b", "-x", "", "PG_VERSION"].map(is_plain), [false, false, false, false, true]);
    }
}
