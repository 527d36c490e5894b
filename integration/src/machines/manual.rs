//! Reads the code blocks of a page of the manual, and tracks which of them a test has taken.
//!
//! In a `console` block, `n1,n2$ COMMAND` runs on those machines in turn and `$ COMMAND` in the repository. A
//! backslash continues a command. Other lines are parts of its output, in which `…` stands for any text.

use crate::binaries;
use anyhow::{Context, bail, ensure};
use std::collections::VecDeque;

pub struct ManualPage {
    name: String,
    /// The blocks not yet taken, each with the heading above it.
    blocks: VecDeque<(String, ManualBlock)>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum ManualBlock {
    Console(Vec<ManualCommand>),
    /// Statements for the admin port, one a line.
    Sql(Vec<String>),
    /// Lines of node.toml.
    Toml(String),
    /// A shell script without prompts.
    Script(String),
}

#[derive(Debug, PartialEq, Eq)]
pub struct ManualCommand {
    /// Empty for the repository.
    pub machines: Vec<String>,
    pub line: String,
    output: Vec<String>,
}

impl ManualPage {
    /// Reads a page from the repository's `docs`.
    pub fn read(name: &str) -> anyhow::Result<ManualPage> {
        let text = std::fs::read_to_string(binaries::sources().join("../docs").join(name));
        ManualPage::parse(name, &text.with_context(|| name.to_owned())?)
    }

    fn parse(name: &str, text: &str) -> anyhow::Result<ManualPage> {
        let mut blocks = VecDeque::new();
        let mut heading = "";
        let mut lines = text.lines().map(str::trim);
        while let Some(line) = lines.next() {
            if line.starts_with('#') {
                heading = line.trim_start_matches(['#', ' ']);
            } else if let Some(language) = line.strip_prefix("```") {
                let content: Vec<&str> = lines.by_ref().take_while(|line| *line != "```").collect();
                let block =
                    ManualBlock::parse(language, &content).with_context(|| format!("{name}: {heading}"))?;
                blocks.push_back((heading.to_owned(), block));
            }
        }
        Ok(ManualPage { name: name.to_owned(), blocks })
    }

    /// The next block under `heading`.
    pub fn take(&mut self, heading: &str) -> anyhow::Result<ManualBlock> {
        let at = self.blocks.iter().position(|(above, _)| above == heading);
        let taken = at.and_then(|at| self.blocks.remove(at));
        Ok(taken.with_context(|| format!("{} has no further block under {heading:?}", self.name))?.1)
    }

    /// The blocks not yet taken.
    pub fn blocks(&self) -> impl Iterator<Item = &ManualBlock> {
        self.blocks.iter().map(|(_, block)| block)
    }

    pub fn verify_all_taken(&self) -> anyhow::Result<()> {
        ensure!(self.blocks.is_empty(), "no test runs these blocks of {}: {:#?}", self.name, self.blocks);
        Ok(())
    }
}

impl ManualBlock {
    fn parse(language: &str, lines: &[&str]) -> anyhow::Result<ManualBlock> {
        Ok(match language {
            "console" => ManualBlock::Console(commands(lines)?),
            "sql" => ManualBlock::Sql(lines.iter().map(|line| line.to_string()).collect()),
            "toml" => ManualBlock::Toml(lines.join("\n")),
            "sh" => ManualBlock::Script(lines.join("\n")),
            other => bail!("a block of {other:?} cannot be run; use console, sql, toml or sh"),
        })
    }
}

fn commands(lines: &[&str]) -> anyhow::Result<Vec<ManualCommand>> {
    let is_prompt = |text: &str| text.chars().all(|c| c.is_ascii_alphanumeric() || c == ',');
    let mut commands: Vec<ManualCommand> = Vec::new();
    for &line in lines {
        match (commands.last_mut(), line.split_once("$ ").filter(|(prompt, _)| is_prompt(prompt))) {
            (Some(last), _) if last.line.ends_with('\\') => last.line += &format!("\n{line}"),
            (_, Some((prompt, line))) => commands.push(ManualCommand {
                machines: prompt.split_terminator(',').map(str::to_owned).collect(),
                line: line.to_owned(),
                output: Vec::new(),
            }),
            (Some(last), None) => last.output.push(line.to_owned()),
            (None, None) => bail!("no prompt before {line:?}"),
        }
    }
    Ok(commands)
}

impl ManualCommand {
    /// Checks that the command printed what the page shows, whatever the width of its columns.
    pub fn verify_output(&self, printed: &str) -> anyhow::Result<()> {
        let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
        let all = words(printed);
        for line in &self.output {
            let rest =
                line.split('…').try_fold(all.as_str(), |rest, part| Some(rest.split_once(&words(part))?.1));
            ensure!(rest.is_some(), "the manual shows {line:?}, but `{}` printed:\n{printed}", self.line);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "## A\n```console\nn1,n2$ echo \\\n  a$ b\none … three\n$ make\n```\n## B\n```sql\nSHOW NODES;\n```\n";

    #[test]
    fn commands_have_machines_continuations_and_output() -> anyhow::Result<()> {
        let ManualBlock::Console(commands) = ManualPage::parse("p", PAGE)?.take("A")? else {
            bail!("no console")
        };
        assert_eq!(commands[0].machines, ["n1", "n2"]);
        assert_eq!(commands[0].line, "echo \\\na$ b");
        assert!(commands[0].verify_output("one  two three").is_ok());
        assert!(commands[0].verify_output("three two one").is_err());
        assert!(commands[1].machines.is_empty());
        Ok(())
    }

    #[test]
    fn no_block_goes_unnoticed() -> anyhow::Result<()> {
        let mut page = ManualPage::parse("p", PAGE)?;
        page.take("A")?;
        assert!(page.take("A").is_err() && page.verify_all_taken().is_err());
        page.take("B")?;
        assert!(ManualPage::parse("p", "```bash\nls\n```").is_err());
        page.verify_all_taken()
    }
}
