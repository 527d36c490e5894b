//! `quorate node`.

use super::exit::{self, BAD_CONFIG};
use super::overrides::{self, usage};
use super::remains::unfinished_marker;
use crate::failure::hinted;
use clap::Args;
use quorate_config::address::HostPort;
use quorate_config::{Config, DEFAULT_PATH};
use quorate_node::app::{self, CONTROL_THREADS, FirstDatabase, Unstartable};
use quorate_node::exclusive::ExclusiveUse;
use quorate_node::restart::supervisor;
use quorate_node::{telemetry, volumes};
use rustix::process::{Resource, Rlimit};
use std::path::{Path, PathBuf};

#[derive(Args)]
pub struct NodeArgs {
    /// Path of the node's TOML configuration file.
    #[arg(long, env = "QUORATE_CONFIG", default_value = DEFAULT_PATH)]
    config: PathBuf,
    /// The name or address by which the other nodes reach this one, instead of the file's.
    #[arg(long, env = "QUORATE_ADVERTISE", value_name = "HOST[:PORT]")]
    advertise: Option<String>,
    /// Keys that override the file's for this run, as in timings.replace_after_s=60, separated by commas.
    #[arg(long, env = "QUORATE_SET", value_delimiter = ',', value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Create this logical server and database as soon as enough nodes run, if the cluster has never had one.
    /// The login's password is taken from QUORATE_PASSWORD.
    #[arg(long, env = "QUORATE_DATABASE", value_name = "SERVER.DATABASE")]
    create_database: Option<String>,
    /// The login of that server. Default: the server's name.
    #[arg(long, env = "QUORATE_USER", value_name = "NAME")]
    create_user: Option<String>,
}

pub fn run(args: NodeArgs) -> anyhow::Result<()> {
    telemetry::init();
    if let Some(seconds) = supervisor::first_trial() {
        return supervise(seconds);
    }
    raise_descriptor_limit();
    let config = load(&args.config).and_then(|file| overridden(&file, args.advertise.as_deref(), &args.set));
    let config = config.map_err(|error| exit::with_error(BAD_CONFIG, error))?;
    let password = std::env::var("QUORATE_PASSWORD").ok();
    let first = args
        .create_database
        .filter(|name| !name.is_empty())
        .map(|name| FirstDatabase::new(&name, args.create_user.as_deref(), password.as_deref()));
    let first = first.transpose().map_err(|error| exit::with(BAD_CONFIG, error))?;
    volumes::check(&config)?;
    let _held = ExclusiveUse::acquire(&config)?;
    let outcome = control_runtime()?.block_on(app::run(config, first));
    outcome.map_err(|error| if error.is::<Unstartable>() { exit::with(BAD_CONFIG, error) } else { error })
}

fn overridden(file: &Config, advertise: Option<&str>, set: &[String]) -> anyhow::Result<Config> {
    let mut table = toml::Table::try_from(file)?;
    if let Some(typed) = advertise.filter(|typed| !typed.trim().is_empty()) {
        let address = usage("--advertise", HostPort::parse(typed, file.peer_address().port))?;
        table.insert("advertise".to_owned(), address.to_string().into());
    }
    overrides::apply(&mut table, set)?;
    overrides::checked(table)
}

/// Its threads go before the instances, if permitted. They run Raft and answer for the node: were they to wait behind
/// hundreds of backends, a busy node would count as lost, and its failovers would make others busier.
fn control_runtime() -> std::io::Result<tokio::runtime::Runtime> {
    let go_ahead = || quorate_tasks::raise_thread_priority(5);
    quorate_tasks::runtime_builder(CONTROL_THREADS).on_thread_start(go_ahead).build()
}

/// Ends as the last daemon has, so that the service manager does what it would have done for that one.
fn supervise(seconds: u32) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let status = runtime.block_on(supervisor::run(seconds))?;
    match status.code().and_then(|code| u8::try_from(code).ok()) {
        Some(0) => Ok(()),
        Some(code) => Err(exit::with(code, "")),
        None => anyhow::bail!("the daemon has ended ({status})"),
    }
}

/// The configuration, or what to do if there is none.
pub fn load(path: &Path) -> anyhow::Result<Config> {
    if matches!(path.try_exists(), Ok(false)) {
        let hint = match unfinished_marker(path).exists() {
            true => "an init or join on this machine is unfinished; repeat that command",
            false => "\"quorate init\" makes a cluster, and \"quorate join\" adds this machine to one",
        };
        anyhow::bail!(hinted(format!("{} does not exist", path.display()), hint));
    }
    Ok(Config::load(path)?)
}

/// Raises the descriptor limit to its maximum, because each client needs a descriptor.
pub fn raise_descriptor_limit() {
    let limit = rustix::process::getrlimit(Resource::Nofile);
    let wanted = Rlimit { current: limit.maximum, maximum: limit.maximum };
    if let Err(error) = rustix::process::setrlimit(Resource::Nofile, wanted) {
        tracing::warn!(%error, "the limit of open descriptors could not be raised");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(advertise: Option<&str>, set: &str) -> anyhow::Result<Config> {
        let file: Config = toml::from_str(include_str!("../../../config/node.example.toml"))?;
        overridden(&file, advertise, &Vec::from_iter(set.split(',').map(str::to_owned)))
    }

    #[test]
    fn the_environment_overrides_the_file() {
        let config = with(Some("fd00::7"), r#"tls.names=["db", "db.shop"],timings.hold_s=7"#).unwrap();
        assert_eq!(config.peer_address().to_string(), format!("[fd00::7]:{}", config.listen.peer.port()));
        assert_eq!((config.tls.names.join(" "), config.timings.hold_s), ("db db.shop".to_owned(), 7));
    }

    #[test]
    fn what_is_not_understood_is_refused() {
        for set in ["timings.hold=7", "timings.hold_s=700", "id=9", "hold_s", r#"tls.names=["db""#] {
            assert!(with(None, set).is_err(), "{set}");
        }
        assert!(with(Some("no host"), "").is_err() && with(Some(""), "").is_ok());
    }
}
