//! `quorate demo`: a cluster on one machine, ready to be tried and broken.

mod layout;
mod leftovers;
mod nodes;
mod setup;

use anyhow::Context;
use clap::Args;
use layout::DemoLayout;
use nodes::DemoNodes;
use quorate_node::telemetry::print_line;
use quorate_reconfig_agent::instance::{OsUser, Postgres};
use std::io::Write;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tokio::signal::unix::{SignalKind, signal};

const START_LIMIT: Duration = Duration::from_secs(120);

#[derive(Args)]
pub struct DemoArgs {
    /// Number of nodes, 3 to 9.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(3..=9))]
    nodes: u16,
    /// Directory for all files; a demo that exists there is resumed. Default: ~/.local/share/quorate/demo (or
    /// under XDG_DATA_HOME); for root, /var/lib/quorate/demo.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// The client port of the first node; admin ports are 100, peer ports 200, http ports 300 above.
    #[arg(long, default_value_t = 6432)]
    base_port: u16,
    /// Delete what an earlier demo left in the directory.
    #[arg(long)]
    fresh: bool,
    /// Do not set up the archive, which otherwise is the folder `archive` of the directory.
    #[arg(long, env = "QUORATE_DEMO_NO_ARCHIVE", value_parser = clap::builder::FalseyValueParser::new())]
    no_archive: bool,
    /// Write the directory's files and exit, so that a test can edit them before the first start.
    #[arg(long, hide = true)]
    prepare_only: bool,
}

pub async fn run(options: DemoArgs) -> anyhow::Result<()> {
    let began = Instant::now();
    let progress = |text: &str| print_line(&format!("[{:5.1} s] {text}", began.elapsed().as_secs_f64()));
    let directory = match options.dir {
        Some(given) => std::path::absolute(given)?,
        None => layout::default_directory()?,
    };
    // Check before creating or deleting anything.
    Postgres::locate(None)?;
    if let Some(there) = directory.ancestors().find(|ancestor| ancestor.is_dir()) {
        OsUser::for_instances()?.check_reaches(there)?;
    }
    let layout = DemoLayout::prepare(&directory, options.nodes, options.base_port, options.fresh)
        .with_context(|| format!("the demo cannot be laid out in {}", directory.display()))?;
    if options.prepare_only {
        return Ok(());
    }
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    layout.remove_json()?;
    leftovers::stop_leftovers(&layout.directory, &progress).await?;
    layout.check_ports()?;
    progress(&format!("starting {} nodes in {}", options.nodes, directory.display()));
    let mut nodes = DemoNodes::start(&layout)?;
    let ready = async {
        nodes.wait_ready(&layout).await?;
        progress("all nodes are ready");
        setup::bring_up(&layout, &progress).await?;
        if !options.no_archive
            && let Err(error) = setup::archive(&layout, &progress).await
        {
            progress(&format!("the demo has no backups: {error:#}"));
        }
        nodes.write_json(&layout)?;
        Ok(true)
    };
    let outcome = tokio::select! {
        ready = tokio::time::timeout(START_LIMIT, ready) => match ready {
            Ok(ready) => ready,
            Err(_) => Err(anyhow::anyhow!(
                "the demo was not ready after {} s; hint: see the nodes' logs, {}/n*/log",
                START_LIMIT.as_secs(),
                directory.display()
            )),
        },
        _ = interrupt.recv() => Ok(false),
        _ = terminate.recv() => Ok(false),
    };
    match outcome {
        Ok(true) => {}
        stopped => {
            nodes.stop().await;
            return stopped.map(|_| ());
        }
    }
    progress("the database is open");
    // The reader of stdout may have exited.
    let _ = writeln!(std::io::stdout(), "{}\nready", setup::welcome(&layout, &nodes));
    loop {
        tokio::select! {
            _ = interrupt.recv() => break,
            _ = terminate.recv() => break,
            ended = nodes.next_end() => print_line(&format!(
                "{} ended ({}); to start it again: {}",
                ended.name,
                ended.status,
                layout.start_command(&ended.name)
            )),
        }
    }
    progress("stopping");
    let forgotten = layout.remove_json();
    nodes.stop().await;
    // Nodes that were started again by hand belong to the demo as well.
    leftovers::stop_leftovers(&layout.directory, &progress).await?;
    progress("stopped; the data stays");
    forgotten
}
