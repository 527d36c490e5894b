//! Checks of the repository's structure. Each is a pure function from sources to a list of problems.

pub mod api;
mod crates;
mod jobs;
mod links;
mod modules;
mod names;
mod phases;
mod rules;
pub mod sources;
mod spawns;

use crate::job_table::JobTable;
use crate::workspace;

pub fn run() -> anyhow::Result<()> {
    let root = workspace::root();
    let sources = sources::read(&root)?;
    let edges = crates::of_workspace()?;
    let problems = [
        api::problems(&root, &sources)?,
        crates::wrong(&edges),
        crates::not_unified(&edges),
        modules::cycles(&sources),
        names::duplicates(&sources),
        phases::named_by_management(&sources),
        rules::problems(&sources),
        spawns::unsupervised(&sources),
        jobs::problems(&JobTable::read()?, &sources, |path| root.join(path).exists()),
        links::dead(&sources, |path| root.join(path).exists()),
    ]
    .concat();
    anyhow::ensure!(problems.is_empty(), "{}", problems.join("\n"));
    println!("{} files checked", sources.len());
    Ok(())
}
