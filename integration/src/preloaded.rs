//! Compiles a small library that is preloaded into the daemons and PostgreSQL.

use anyhow::{Context, ensure};
use std::path::Path;
use std::process::Command;

/// Makes `NAME.so` in `directory`. In the source, `HERE` is that directory as the library's processes see it.
pub fn compile(name: &str, source: &str, directory: &Path, here: &Path) -> anyhow::Result<()> {
    let (file, library) = (format!("{name}.c"), format!("{name}.so"));
    std::fs::write(directory.join(&file), source)?;
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-O1", "-o", &library, &file]).current_dir(directory);
    let status = compiler.arg(format!("-DHERE={here:?}")).status().context("running cc")?;
    ensure!(status.success(), "cc: {status}");
    Ok(())
}
