//! `make test`, and `make check`, which runs the part of it that concerns the changed files.

use super::binaries::{self, BUILD_ALL, SETUP_QUICK, prepare};
use super::impact::{ChangeImpact, CheckSelection, is_page};
use super::job::log_directory;
use super::runner::{self, TestRunner};
use super::size::TestSize::Quick;
use super::tree::{self, SourceTree};
use super::{lint, plan, seeds};
use anyhow::Context;
use std::collections::BTreeSet;
use std::path::PathBuf;

/// Has the id of the last commit for which `make test` holds.
fn passed_file() -> PathBuf {
    log_directory().join("passed")
}

/// Has the files with which `make check` or `make test` last passed.
fn checked_file() -> PathBuf {
    log_directory().join("checked.json")
}

/// `make test`
pub fn all() -> anyhow::Result<()> {
    if passed_file().exists() {
        std::fs::remove_file(passed_file())?;
    }
    let impact = ChangeImpact::read()?;
    let tree = SourceTree::current();
    let changed = tree.as_ref().zip(default_base()).map(|(tree, (base, _))| tree.changed_since(&base));
    let likely_to_fail = impact.select(&changed.unwrap_or_default()).jobs;
    let failed = runner::last_failures();
    let seed = seeds::fixed()?;
    let runner = TestRunner::new(Quick, seed, &impact.table, None);
    runner.run(plan::checks());
    if !runner.is_stopped() {
        for mut stage in plan::quick(&prepare(BUILD_ALL, SETUP_QUICK)?, &impact.table, seed)? {
            stage.move_to_front(&likely_to_fail);
            stage.move_to_front(&failed);
            runner.run(stage);
        }
    }
    runner.report()?;
    tree.map_or(Ok(()), |tree| record_success(&tree, true))
}

/// `make check`, for the changes since the commit `base` or else since the [default](default_base).
pub fn changed(base: Option<&str>) -> anyhow::Result<()> {
    let no_clone = "changes can be found only in a Git clone; hint: make test";
    let tree = SourceTree::current().context(no_clone)?;
    // Changes before a named commit may be untested, so such a run must not become the next one's base.
    let is_recorded = base.is_none();
    let (base, since) = match base {
        Some(base) => (SourceTree::of_commit(base).with_context(|| format!("{base} is not a commit"))?, base),
        None => default_base().context(no_clone)?,
    };
    let mut changed = tree.changed_since(&base);
    println!("files changed since {since}: {}", changed.len());
    let pages = pages_changed_since_passed(&tree);
    changed.extend(pages.iter().flatten().cloned());

    let impact = ChangeImpact::read()?;
    let selection = impact.select(&changed);
    if !selection.unknown.is_empty() {
        println!("running all of make test, because any test may depend on {}", selection.unknown.join(", "));
        return all();
    }
    run_selection(&selection, &impact)?;
    if is_recorded { record_success(&tree, pages.is_some()) } else { Ok(()) }
}

fn run_selection(selection: &CheckSelection, impact: &ChangeImpact) -> anyhow::Result<()> {
    let CheckSelection { packages, jobs, .. } = selection;
    let names = packages.iter().chain(jobs).map(String::as_str);
    println!(
        "selected: {}",
        ["formatting", "structure"].into_iter().chain(names).collect::<Vec<_>>().join(", ")
    );
    let failed = runner::last_failures();
    let seed = seeds::fixed()?;
    let runner = TestRunner::new(Quick, seed, &impact.table, None);
    runner.run(plan::checks());
    if runner.is_stopped() {
        return runner.report();
    }
    let package_flags: String = packages.iter().map(|name| format!(" --package {name}")).collect();
    let mut built = Vec::new();
    if !packages.is_empty() {
        built = prepare(&format!("{package_flags} --tests"), SETUP_QUICK)?;
    }
    if let Some(targets) = binaries::targets_for(jobs) {
        built.extend(prepare(&targets, SETUP_QUICK)?);
    }
    let mut stages = plan::quick(&built, &impact.table, seed)?;
    for stage in &mut stages {
        stage.retain(|job| job.name().starts_with("unit ") || jobs.contains(job.name()));
        stage.move_to_front(&failed);
    }
    if let Some(last) = stages.last_mut().filter(|_| !packages.is_empty()) {
        last.background.push(lint::clippy(&package_flags));
    }
    stages.into_iter().for_each(|stage| runner.run(stage));
    runner.report()
}

/// The files that count as tested, and a name for them.
fn default_base() -> Option<(SourceTree, &'static str)> {
    let checked = SourceTree::load(&checked_file()).map(|tree| (tree, "the last run that passed"));
    checked
        .or_else(|| Some((SourceTree::of_commit("@{upstream}")?, "the upstream branch")))
        .or_else(|| Some((SourceTree::of_commit("HEAD")?, "the last commit")))
}

/// The files that have changed since `make test` passed, if all are pages. Its result then still holds once the tests
/// that read those pages have passed.
fn pages_changed_since_passed(tree: &SourceTree) -> Option<BTreeSet<String>> {
    let passed = SourceTree::of_commit(&std::fs::read_to_string(passed_file()).ok()?)?;
    Some(tree.changed_since(&passed)).filter(|paths| paths.iter().all(|path| is_page(path)))
}

/// `tested` has the files at the start of the run.
fn record_success(tested: &SourceTree, covers_all_tests: bool) -> anyhow::Result<()> {
    if std::env::var_os("QUORATE_BIN").is_some() {
        println!("the result is not recorded: QUORATE_BIN names another daemon");
        return Ok(());
    }
    tested.save(&checked_file())?;
    if covers_all_tests {
        match tree::clean_commit().filter(|_| SourceTree::current().as_ref() == Some(tested)) {
            Some(commit) => std::fs::write(passed_file(), commit)?,
            None => println!(
                "{} is not written: the tested files differ from the commit",
                passed_file().display()
            ),
        }
    }
    Ok(())
}
