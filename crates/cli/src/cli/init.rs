//! `quorate init`: makes a cluster of one node, without starting it.
//!
//! The cluster map is created here and not by the daemon. So no daemon of this cluster ever founds one, and machines
//! that lose their disks cannot form a second cluster.

use super::exit;
use super::machine::{EmptyMachine, MachineArgs, versions, write, write_token};
use super::output::say;
use crate::failure::hinted;
use anyhow::{Context, bail, ensure};
use clap::Args;
use quorate_clock::unix_ms;
use quorate_config::token::{DEFAULT_VALIDITY, JoinToken, TokenSecret, parse_validity};
use quorate_config::{Config, hex};
use quorate_model::configuration::SINGLE_COPY;
use quorate_model::roster::id_like;
use quorate_model::settings::COPIES;
use quorate_model::{ClusterId, Command, NodeId};
use quorate_node::address;
use quorate_node::directory::stored::StoredMembers;
use quorate_partition_map::{MapConfig, MapHandle};
use quorate_transport::authority::{self, Authority, CA_KEY_FILE, NodeKey, SigningRequest};
use quorate_transport::files::{self, Secrecy};
use quorate_transport::{CA_FILE, CERTIFICATE_FILE, Identity, Peers};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

#[derive(Args)]
pub struct InitArgs {
    /// The cluster's name, for messages. Default: quorate and the beginning of its id.
    #[arg(long, env = "QUORATE_CLUSTER_NAME")]
    name: Option<String>,
    /// How long the first token is valid, as in 30m or 7d, or forever.
    #[arg(long, env = "QUORATE_TOKEN_VALID", default_value = DEFAULT_VALIDITY, value_name = "TIME")]
    token_valid: String,
    /// Write the token to this file instead of printing it.
    #[arg(long, env = "QUORATE_TOKEN_FILE", value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// The copies that each database gets. 1 is for development: this node is then enough, and there is no failover.
    #[arg(long, env = "QUORATE_COPIES", default_value = "3", value_parser = ["3", "1"])]
    copies: String,
    /// The first token's secret, if the other machines have it already.
    #[arg(skip)]
    secret: Option<TokenSecret>,
    #[command(flatten)]
    machine: MachineArgs,
}

impl InitArgs {
    pub fn unattended(machine: MachineArgs, name: Option<String>, secret: TokenSecret) -> InitArgs {
        let token_valid = "forever".to_owned();
        let copies = "3".to_owned();
        InitArgs { name, token_valid, token_file: None, copies, secret: Some(secret), machine }
    }
}

pub async fn run(args: InitArgs) -> anyhow::Result<()> {
    let valid = parse_validity(&args.token_valid)
        .map_err(|why| exit::with(exit::USAGE, format!("--token-valid: {why}")))?;
    let machine = EmptyMachine::claim(&args.machine.common.config, "init").await?;
    let cluster = ClusterId(rand::random());
    let name = args
        .name
        .map_or_else(|| format!("quorate-{}", &cluster.to_string()[..6]), |name| name.trim().to_owned());
    let advertise = args.machine.advertised(own_address)?;
    let id = id_like(&args.machine.name()?).unwrap_or(NodeId(1));
    let keys = toml::toml! { id = (i64::try_from(id.0)?) cluster = (cluster.to_string()) cluster_name = (name.clone()) };
    let draft = args.machine.draft(&advertise, &args.machine.seeds()?, keys)?;
    let config = &draft.config;
    let postgres = machine.check(config)?;
    say(&format!("PostgreSQL: {}", versions(&postgres)));
    let resolved = address::resolve(&advertise.to_string(), config.listen.peer.ip()).await;
    resolved.with_context(|| format!("--advertise {advertise}"))?;
    if let Some(directory) =
        args.token_file.as_deref().and_then(Path::parent).filter(|parent| *parent != Path::new(""))
    {
        ensure!(directory.is_dir(), "--token-file: {} is no directory", directory.display());
    }

    machine.begin(config)?;
    let identity = make_keys(config)?;
    let mut token = JoinToken::generate(vec![config.peer_address()], identity.authority());
    token.secret = args.secret.unwrap_or(token.secret);
    let mut first = vec![
        Command::NameCluster(cluster),
        Command::RegisterNode(config.record()),
        token.record(valid, None, "init", unix_ms()),
        quorate_admin::isolation::new_cluster_settings(),
    ];
    let is_single = args.copies == "1";
    if is_single {
        first.push(Command::SetClusterSettings([(COPIES.name.to_owned(), args.copies)].into()));
        say(&format!("warning: each database has {SINGLE_COPY}"));
    }
    make_map(config, identity, first).await?;
    StoredMembers { cluster_name: Some(name.clone()), ..StoredMembers::default() }.store(&config.data_dir)?;
    machine.finish(&draft)?;
    if args.secret.is_some() {
        say(&format!("{name} was made, with {} at {advertise} as its first node", config.name));
        return Ok(());
    }

    // After the cluster exists, so that no machine gets the token of an attempt that is repeated.
    let (argument, shown) = match &args.token_file {
        Some(path) => {
            write_token(path, &token.reveal()).map_err(|error| {
                hinted(
                    format!("the cluster was made, but not its token: {error:#}"),
                    "start the daemon and run \"quorate token create\"",
                )
            })?;
            (format!("--token-file {}", path.display()), None)
        }
        // Brackets mean something to a shell.
        None if advertise.host.contains(':') => (format!("'{}'", token.reveal()), Some(token.reveal())),
        None => (token.reveal(), Some(token.reveal())),
    };
    let validity =
        valid.map_or("does not expire".to_owned(), |_| format!("is valid for {}", args.token_valid.trim()));
    let text = format!(
        "{name} was made, with {node} at {advertise} as its first node. Start it:\n  {start}\n\
         {needed}On each further machine:\n  sudo quorate join {argument} --fault-domain NAME\n\
         The token {validity} and gives access to all data; \"quorate token create\" makes others.",
        needed = if is_single { "" } else { "A database needs nodes in three fault domains. " },
        node = config.name,
        start = machine.start_command(),
    );
    let fields = [
        ("cluster", name.into()),
        ("node", config.name.clone().into()),
        ("id", config.id.into()),
        ("address", advertise.to_string().into()),
        ("token", shown.into()),
    ];
    Ok(args.machine.common.output.record(&text, &fields)?)
}

/// Replaces the keys of an unfinished attempt, which nobody else has seen.
fn make_keys(config: &Config) -> anyhow::Result<Arc<Identity>> {
    let (node, directory) = (NodeId(config.id), &config.tls_dir);
    [CA_KEY_FILE, CA_FILE].iter().try_for_each(|file| files::remove(&directory.join(file)))?;
    let authority = Authority::create(directory)?;
    let key = NodeKey::load_or_generate(directory)?;
    key.store(directory)?;
    let request = SigningRequest {
        node,
        public_key: key.public_key(),
        hosts: vec![config.peer_address().host],
        lifetime_s: config.tls.node_lifetime_s,
    };
    authority::write(
        directory,
        CERTIFICATE_FILE,
        &authority.sign(&request, SystemTime::now())?,
        Secrecy::Public,
    )?;
    write(&config.cluster_key_file, &hex(rand::random::<[u8; 32]>()), Secrecy::Secret)?;
    let given = std::env::var("QUORATE_ADMIN_PASSWORD").ok().filter(|password| !password.trim().is_empty());
    write(
        &config.admin.password_file,
        &given.unwrap_or_else(|| hex(rand::random::<[u8; 16]>())),
        Secrecy::Secret,
    )?;
    Ok(Identity::load(node, directory)?)
}

async fn make_map(config: &Config, identity: Arc<Identity>, commands: Vec<Command>) -> anyhow::Result<()> {
    let (node, directory) = (NodeId(config.id), config.data_dir.join("map"));
    // Of an unfinished attempt. The directory itself may be a mount point.
    for entry in std::fs::read_dir(&directory).into_iter().flatten() {
        files::remove(&entry?.path())?;
    }
    // A node calls itself without the network.
    let peers = Peers::new(identity, [(node, config.listen.peer.to_string())].into());
    let map = MapHandle::start(MapConfig::new(node, directory, [node].into()), peers).await?;
    let mut outcome = Ok(());
    for command in commands {
        if outcome.is_ok() {
            outcome = map.propose(command).await.map(drop);
        }
    }
    map.shutdown().await;
    outcome.with_context(|| format!("the cluster map cannot be created in {}", config.data_dir.display()))
}

/// The address on the interface of the default route, or else the only one.
fn own_address() -> anyhow::Result<IpAddr> {
    let routes = std::fs::read_to_string("/proc/net/route").unwrap_or_default();
    let default = routes.lines().find_map(|line| {
        let mut fields = line.split_whitespace();
        fields.next().filter(|_| fields.next() == Some("00000000"))
    });
    let mut found = if_addrs::get_if_addrs()?;
    found.retain(|interface| !interface.is_loopback() && !interface.is_link_local());
    if found.iter().any(|interface| interface.ip().is_ipv4()) {
        found.retain(|interface| interface.ip().is_ipv4());
    }
    match (found.iter().find(|interface| Some(interface.name.as_str()) == default), found.as_slice()) {
        (Some(interface), _) | (None, [interface]) => Ok(interface.ip()),
        (None, all) => {
            let all: Vec<String> = all.iter().map(|interface| interface.ip().to_string()).collect();
            let has = if all.is_empty() {
                "no address but loopback".to_owned()
            } else {
                format!("the addresses {}", all.join(", "))
            };
            bail!(hinted(
                format!("this machine has {has}"),
                "give --advertise with the name or address by which other nodes reach it"
            ))
        }
    }
}
