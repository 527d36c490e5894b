//! Man pages and completions, made from the help texts.

use super::exit::EXIT_CODES;
use super::output::print;
use anyhow::Context;
use clap::Command;
use std::path::Path;

pub fn write_pages(command: Command, directory: &Path) -> anyhow::Result<()> {
    let codes = EXIT_CODES.map(|(code, meaning)| format!("{code}: {meaning}"));
    let command = command.after_long_help(format!("Exit status:\n\n{}", codes.join("\n\n")));
    std::fs::create_dir_all(directory)
        .and_then(|()| clap_mangen::generate_to(command, directory))
        .with_context(|| format!("writing to {}", directory.display()))
}

pub fn print_completions(mut command: Command, shell: clap_complete::Shell) -> anyhow::Result<()> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, "quorate", &mut script);
    Ok(print(String::from_utf8_lossy(&script).trim_end())?)
}
