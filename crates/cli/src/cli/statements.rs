//! What the command line takes from the admin port's table of statements.

use super::admin;
use super::client::{AdminConnection, ClientArgs};
use crate::failure::has_sqlstate;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, Error, FromArgMatches, Subcommand, error::ErrorKind};
use quorate_admin::statements::spec_of;
use std::io::{self, IsTerminal};
use tokio_postgres::error::SqlState;

/// Each is the `SHOW` of that name.
const SHOWN: [&str; 13] = [
    "nodes",
    "servers",
    "databases",
    "dropped",
    "replicas",
    "operations",
    "events",
    "ring",
    "throttle",
    "balance",
    "sessions",
    "load",
    "activity",
];

/// A statement's line of `SHOW HELP`, for the command that gives it.
pub fn about(words: &str) -> String {
    let help = spec_of(&Vec::from_iter(words.split(' '))).map_or("", |spec| spec.help);
    let (first, rest) = help.split_at_checked(1).unwrap_or_default();
    format!("{}{rest} ({words})", first.to_uppercase())
}

pub struct ShowCommand {
    pub statement: String,
    pub client: ClientArgs,
}

pub async fn show(ShowCommand { statement, client }: ShowCommand) -> anyhow::Result<()> {
    let connection = AdminConnection::open(&client).await?;
    let is_for_person = client.common.output.is_for_people() && io::stdout().is_terminal();
    if let Some(whole) = whole_list(&statement, is_for_person) {
        match connection.run(whole, |table| admin::print(&client, &table)).await {
            // Release 0.9 lacks that form.
            Err(error) if has_sqlstate(&error, &SqlState::SYNTAX_ERROR) => {}
            result => return result,
        }
    }
    connection.run(&statement, |table| admin::print(&client, &table)).await
}

/// A person sees all long work. A script may rely on an id in each row.
fn whole_list(statement: &str, is_for_person: bool) -> Option<&'static str> {
    (is_for_person && statement == "SHOW OPERATIONS").then_some("SHOW OPERATIONS ALL")
}

fn statement(command: &str) -> String {
    format!("SHOW {}", command.to_uppercase())
}

impl FromArgMatches for ShowCommand {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let (name, matches) = matches.subcommand().ok_or_else(|| Error::new(ErrorKind::MissingSubcommand))?;
        let suffix = if name == "operations" && matches.get_flag("all") { " ALL" } else { "" };
        Ok(ShowCommand {
            statement: statement(name) + suffix,
            client: ClientArgs::from_arg_matches(matches)?,
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        ShowCommand::from_arg_matches(matches).map(|new| *self = new)
    }
}

impl Subcommand for ShowCommand {
    fn augment_subcommands(command: Command) -> Command {
        let all = Arg::new("all")
            .long("all")
            .help_heading(None)
            .action(ArgAction::SetTrue)
            .help("Add the long work that has no id. A table on a terminal always has it");
        command
            .subcommands(
                SHOWN.map(|name| ClientArgs::augment_args(Command::new(name)).about(about(&statement(name)))),
            )
            .mut_subcommand("operations", |operations| operations.arg(all))
    }

    fn augment_subcommands_for_update(command: Command) -> Command {
        ShowCommand::augment_subcommands(command)
    }

    fn has_subcommand(name: &str) -> bool {
        SHOWN.contains(&name)
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    #[test]
    fn only_a_person_gets_work_without_an_id_unasked() {
        let operations = super::statement("operations");
        assert_eq!(super::whole_list(&operations, true), Some("SHOW OPERATIONS ALL"));
        assert_eq!(super::whole_list(&operations, false), None);
        assert_eq!(super::whole_list("SHOW NODES", true), None);
    }

    #[test]
    fn every_command_finds_its_statement() {
        for command in crate::cli::Cli::command().get_subcommands() {
            assert!(
                command.get_about().is_some_and(|about| !about.to_string().starts_with(' ')),
                "{command}"
            );
        }
    }
}
