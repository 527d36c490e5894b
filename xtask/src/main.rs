//! Developer commands: `cargo xtask COMMAND`.

mod check;
mod lint;
mod test;
mod workspace;

use anyhow::bail;
use std::process::ExitCode;

const USAGE: &str = "usage: cargo xtask COMMAND

  test                 everything
  test NAME            the unit and cluster tests whose names contain NAME
  test unit [NAME]     tests of the crates
  test cluster [NAME]  tests against real clusters, one at a time
  test model [NAME]    the model checker: all, or one model or mutant
  test sim [SEED]      simulated clusters: fresh seeds, or one seed
  test fuzz [TARGET]   fuzzing: all targets, or one
  lint                 formatting, clippy, rustdoc, dependencies, and `check`
  check                layers, module cycles, type names, safety rules, links
  docs                 regenerate the reference and the benchmark tables";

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
        ["test", selection @ ..] if selection.len() <= 2 => test::run(selection),
        ["lint"] => test::run(&["lint"]),
        ["check" | "edges"] => check::run(),
        ["docs"] => test::regenerate_docs(),
        ["help" | "--help" | "-h"] => {
            println!("{USAGE}");
            Ok(())
        }
        _ => bail!("{USAGE}"),
    }
}
