//! `quorate demo`: a cluster on one machine, ready to be tried and broken.

mod layout;
mod leftovers;
mod nodes;
mod regions;
mod setup;

use crate::failure::hinted;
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
    /// Number of nodes, 3 to 9. With 1, databases have one replica and no failover, for development.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,
    /// 2 starts two such clusters, east and west, and keeps copies of the database in both.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=2))]
    regions: u16,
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
    /// Create no database, so that a test can make this cluster another's follower.
    #[arg(long, hide = true, env = "QUORATE_DEMO_NO_DATABASE")]
    no_database: bool,
    /// Write the directory's files and exit, so that a test can edit them before the first start.
    #[arg(long, hide = true)]
    prepare_only: bool,
}

pub async fn run(options: DemoArgs) -> anyhow::Result<()> {
    let began = Instant::now();
    let progress = |text: &str| print_line(&format!("[{:5.1} s] {text}", began.elapsed().as_secs_f64()));
    let directory = match &options.dir {
        Some(given) => std::path::absolute(given)?,
        None if options.regions > 1 => layout::default_directory()?.with_file_name("demo-regions"),
        None => layout::default_directory()?,
    };
    // Check before creating or deleting anything.
    anyhow::ensure!(
        options.regions == 1 || !options.no_archive,
        "a second region is seeded from the archive"
    );
    anyhow::ensure!(
        options.nodes >= 3 || (options.nodes, options.regions) == (1, 1),
        hinted("a database needs three nodes", "or give --nodes 1, for one replica in one region")
    );
    Postgres::locate(None)?;
    if let Some(there) = directory.ancestors().find(|ancestor| ancestor.is_dir()) {
        OsUser::for_instances()?.check_reaches(there)?;
    }
    let places = match options.regions {
        1 => vec![(directory.clone(), options.base_port)],
        _ => regions::places(&directory, options.base_port),
    };
    for (directory, port) in &places {
        layout::check_base_port(directory, options.nodes, *port)?;
    }
    let prepare = |(directory, port): &(PathBuf, u16)| {
        DemoLayout::prepare(directory, options.nodes, *port, options.fresh)
            .with_context(|| format!("the demo cannot be laid out in {}", directory.display()))
    };
    let layouts = places.iter().map(prepare).collect::<anyhow::Result<Vec<_>>>()?;
    if options.prepare_only {
        return Ok(());
    }
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    for layout in &layouts {
        layout.remove_json()?;
        leftovers::stop_leftovers(&layout.directory, &progress).await?;
        layout.check_ports()?;
        progress(&format!(
            "starting {} node{} in {}",
            options.nodes,
            if options.nodes == 1 { "" } else { "s" },
            layout.directory.display()
        ));
    }
    let mut nodes = DemoNodes::start(&layouts)?;
    let ready = async {
        nodes.wait_ready(&layouts).await?;
        progress("all nodes are ready");
        if !options.no_database {
            setup::bring_up(&layouts[0], &progress).await?;
        }
        for layout in layouts.iter().filter(|_| !options.no_archive && options.nodes > 1) {
            if let Err(error) = setup::archive(layout, &progress).await {
                progress(&format!("the demo has no backups: {error:#}"));
            }
        }
        if let [east, west] = &layouts[..] {
            regions::pair(east, west, &progress).await?;
        }
        layouts.iter().try_for_each(|layout| nodes.write_json(layout))?;
        Ok(true)
    };
    let outcome = tokio::select! {
        ready = tokio::time::timeout(START_LIMIT, ready) => match ready {
            Ok(ready) => ready,
            Err(_) => Err(hinted(format!("the demo was not ready after {} s", START_LIMIT.as_secs()), format!("see the nodes' logs, {}/n*/log", layouts[0].directory.display()))),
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
    let welcome = match &layouts[..] {
        [east, west] => regions::welcome([east, west], &nodes),
        _ => setup::welcome(&layouts[0], &nodes),
    };
    // The reader of stdout may have exited.
    let _ = writeln!(std::io::stdout(), "{welcome}\nready");
    loop {
        tokio::select! {
            _ = interrupt.recv() => break,
            _ = terminate.recv() => break,
            ended = nodes.next_end() => print_line(&format!(
                "{} ended ({}); to start it again: {}",
                ended.name,
                ended.status,
                layout::start_command(&ended.home)
            )),
        }
    }
    progress("stopping");
    let forgotten = layouts.iter().try_for_each(DemoLayout::remove_json);
    nodes.stop().await;
    // Nodes that were started again by hand belong to the demo as well.
    for layout in &layouts {
        leftovers::stop_leftovers(&layout.directory, &progress).await?;
    }
    progress("stopped; the data stays");
    forgotten
}
