//! Asks the installed PostgreSQL which parameters it has, and which values it accepts.

use super::error::InstanceError;
use super::locate::{Installation, Postgres};
use super::user::OsUser;
use super::{spawn, tool};
use quorate_model::parameters::Parameters;
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(20);
/// Has `postgres -C` read no file.
const WITHOUT_FILES: [&str; 4] =
    ["config_file=/dev/null", "hba_file=/dev/null", "ident_file=/dev/null", "data_directory=/"];

#[derive(Debug, PartialEq, Eq)]
pub enum ParameterFault {
    /// With the names that exist.
    Unknown(String, BTreeSet<String>),
    /// In PostgreSQL's words.
    Invalid(String),
}

impl Installation {
    /// Returns a line for each parameter, which begins with its name and its context. The call blocks.
    fn describe_config(&self) -> String {
        let listing = std::process::Command::new(self.bin.join("postgres")).arg("--describe-config").output();
        listing.map(|output| String::from_utf8_lossy(&output.stdout).to_lowercase()).unwrap_or_default()
    }

    /// In lower case, without those for developers and those that cannot be changed. Blocking at first.
    pub fn parameter_names(&self) -> &BTreeSet<String> {
        self.parameter_names.get_or_init(|| {
            let listing = self.describe_config();
            listing.lines().filter_map(|line| Some(line.split_once('\t')?.0.to_owned())).collect()
        })
    }

    /// An unknown name would make PostgreSQL ignore its whole configuration file. A name with a dot is an extension's.
    pub fn has_parameter(&self, name: &str) -> bool {
        name.contains('.') || self.parameter_names().contains(name)
    }
}

impl Postgres {
    /// Returns the parameters for which no installed major needs a restart. Those of extensions are not known here.
    pub async fn reloadable_parameters(self: &std::sync::Arc<Self>) -> BTreeSet<String> {
        let postgres = self.clone();
        let list = move || {
            let mut all = BTreeSet::new();
            let mut fixed = BTreeSet::new();
            for listing in postgres.installations().map(Installation::describe_config) {
                for (name, rest) in listing.lines().filter_map(|line| line.split_once('\t')) {
                    all.insert(name.to_owned());
                    fixed.extend(rest.starts_with("postmaster\t").then(|| name.to_owned()));
                }
            }
            all.retain(|name| !fixed.contains(name));
            all
        };
        let listed = tokio::time::timeout(DEADLINE, quorate_tasks::spawn_blocking(list)).await;
        listed.ok().and_then(Result::ok).unwrap_or_default()
    }

    /// Every installed major that has a parameter must accept its value, and one must have it.
    pub async fn check_parameters(
        self: &std::sync::Arc<Self>,
        values: &Parameters,
    ) -> Result<(), ParameterFault> {
        let failed = |error: &dyn std::fmt::Display| {
            ParameterFault::Invalid(format!("the values cannot be checked: {error}"))
        };
        let postgres = self.clone();
        let list = move || {
            (
                postgres.installations().flat_map(Installation::parameter_names).cloned().collect(),
                OsUser::for_instances(),
            )
        };
        let (known, user): (BTreeSet<String>, _) =
            quorate_tasks::spawn_blocking(list).await.map_err(|error| failed(&error))?;
        let user = user.map_err(|error| failed(&error))?;
        if let Some(name) =
            values.keys().find(|name| !self.installations().any(|found| found.has_parameter(name)))
        {
            return Err(ParameterFault::Unknown(name.clone(), known));
        }
        for installation in self.installations() {
            let mut command = spawn::command(&installation.bin.join("postgres"), &user, Signal::KILL);
            command.args(["-C", "work_mem"]);
            // Its own messages must not be silenced.
            let own = values.iter().filter(|(name, _)| installation.has_parameter(name));
            let settings = own
                .flat_map(|(name, value)| [format!("{name}={value}"), "log_min_messages=warning".to_owned()]);
            for setting in WITHOUT_FILES.map(str::to_owned).into_iter().chain(settings) {
                command.args(["-c", &setting]);
            }
            match tool::run("postgres -C", command, DEADLINE, |_| ()).await {
                Ok(()) => {}
                Err(InstanceError::Tool { message, .. }) => {
                    let said = message.lines().filter_map(|line| Some(line.split_once(":  ")?.1));
                    return Err(ParameterFault::Invalid(Vec::from_iter(said).join(". ")));
                }
                Err(error) => return Err(failed(&error)),
            }
        }
        Ok(())
    }
}
