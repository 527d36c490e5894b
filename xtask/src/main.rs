//! Developer commands: `cargo xtask COMMAND`.

mod check;
mod test;
mod workspace;

use anyhow::bail;
use std::process::ExitCode;

const USAGE: &str = "usage: cargo xtask COMMAND

  test                 the quick run: every test at its small size, from a fixed seed
  test NAME            the quick unit and cluster tests whose names contain NAME
  test unit [NAME]     tests of the crates
  test cluster [NAME]  quick tests against real clusters, one at a time
  test model [NAME]    the model checker: mutants and the smaller models, or one of either
  test sim [SEED]      simulated clusters: the fixed seeds, or one seed
  test fuzz [TARGET]   fuzzing: all targets, or one
  test-all [PART]      the full run from a fresh seed, or the jobs or tests named PART; goes on where it stopped
  lint                 formatting, clippy, rustdoc, dependencies, and `check`
  check                layers, module cycles, type names, safety rules, links
  docs                 regenerate the reference";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match run(&arguments.iter().map(String::as_str).collect::<Vec<_>>()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &[&str]) -> anyhow::Result<()> {
    std::env::set_current_dir(workspace::root())?;
    match arguments {
        ["test"] => test::quick(),
        ["test-all"] | ["test", "all"] => test::full(None),
        ["test-all", part] => test::full(Some(part)),
        ["test", kind] => test::part(kind, None),
        ["test", kind, name] => test::part(kind, Some(name)),
        ["lint"] => test::part("lint", None),
        ["check" | "edges"] => check::run(),
        ["docs"] => test::regenerate_docs(),
        ["help" | "--help" | "-h"] => {
            println!("{USAGE}");
            Ok(())
        }
        _ => bail!("{USAGE}"),
    }
}
