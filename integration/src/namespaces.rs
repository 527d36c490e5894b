//! Network namespaces for the machines of a test. They have no names, so they end with their last process, and
//! nothing here changes the host's own network.

use crate::{binaries, disks};
use anyhow::{Context, anyhow, ensure};
use rustix::net::{self, AddressFamily, SocketFlags, SocketType};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe};
use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;

/// A machine's network: its namespace, and the address of its `eth0`.
#[derive(Clone, Debug)]
pub struct MachineNetwork {
    pub namespace: NetworkNamespace,
    pub address: String,
}

#[derive(Clone, Debug)]
pub struct NetworkNamespace(Arc<File>);

impl NetworkNamespace {
    pub fn create() -> anyhow::Result<NetworkNamespace> {
        let file = on_new_thread(|| {
            // SAFETY: the thread keeps sharing its file descriptors.
            unsafe { unshare_unsafe(UnshareFlags::NEWNET) }?;
            File::open("/proc/thread-self/ns/net")
        });
        Ok(NetworkNamespace(Arc::new(file.context("making a network namespace, which needs root")?)))
    }

    /// Opens the namespace of a process, given by its directory in `/proc`. The caller's own is refused.
    pub fn of_process(directory: &Path) -> anyhow::Result<NetworkNamespace> {
        ensure!(binaries::is_root(), "this needs root; sudo for single commands is not enough");
        let namespace = NetworkNamespace(Arc::new(File::open(directory.join("ns/net"))?));
        ensure!(!namespace.contains(std::process::id()), "{} has no network of its own", directory.display());
        Ok(namespace)
    }

    pub fn contains(&self, pid: u32) -> bool {
        let theirs = std::fs::metadata(format!("/proc/{pid}/ns/net"));
        matches!((self.0.metadata(), theirs), (Ok(own), Ok(theirs)) if own.ino() == theirs.ino())
    }

    /// Makes the command run in this namespace.
    pub fn apply_to(&self, command: &mut Command) {
        // The host's proxy cannot be reached from there.
        command.env("no_proxy", "*").env("NO_PROXY", "*");
        let namespace = self.clone();
        // SAFETY: setns is a bare system call, which allocates no memory and takes no lock.
        unsafe {
            command.pre_exec(move || namespace.enter());
        }
    }

    /// Runs a program that must succeed, and returns its output. The arguments are split at spaces.
    pub fn run(&self, program: &str, arguments: &str) -> anyhow::Result<String> {
        let mut command = Command::new(binaries::system(program)?);
        self.apply_to(&mut command);
        disks::run(command.args(arguments.split_whitespace()))
    }

    /// Makes a socket in this namespace, where it then stays.
    pub fn socket<T: Send>(&self, make: impl FnOnce() -> io::Result<T> + Send) -> anyhow::Result<T> {
        on_new_thread(|| {
            self.enter()?;
            make()
        })
    }

    /// Moves the calling thread into this namespace, and with it the threads and processes that it starts later.
    pub fn enter(&self) -> io::Result<()> {
        Ok(move_into_link_name_space(self.0.as_fd(), Some(LinkNameSpaceType::Network))?)
    }
}

fn on_new_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> anyhow::Result<T> {
    let joined = std::thread::scope(|threads| threads.spawn(work).join());
    Ok(joined.map_err(|_| anyhow!("a thread panicked"))??)
}

/// Machines on one switch, with the addresses 10.0.0.1, 10.0.0.2 and so on.
pub struct SwitchedNetwork {
    pub machines: Vec<MachineNetwork>,
    /// A change ends the clients' connections, and a drop also closes the published ports.
    disconnect: watch::Sender<()>,
    _switch: NetworkNamespace,
}

impl SwitchedNetwork {
    pub fn create(count: usize, mtu: u32) -> anyhow::Result<SwitchedNetwork> {
        let switch = NetworkNamespace::create()?;
        switch.run("ip", "link add switch up type bridge")?;
        let mut machines = Vec::new();
        for number in 1..=count {
            let namespace = NetworkNamespace::create()?;
            let address = format!("10.0.0.{number}");
            let path = format!("/proc/{}/fd/{}", std::process::id(), namespace.0.as_raw_fd());
            let port = format!("name port{number} mtu {mtu} master switch up");
            switch.run("ip", &format!("link add {port} type veth peer name eth0 mtu {mtu} netns {path}"))?;
            namespace.run("ip", "link set lo up")?;
            // Without segmentation offload, the firewall sees the packets that a wire would carry.
            namespace.run("ip", "link set eth0 gso_max_segs 1 up")?;
            namespace.run("ip", &format!("address add {address}/24 dev eth0"))?;
            machines.push(MachineNetwork { namespace, address });
        }
        Ok(SwitchedNetwork { machines, disconnect: watch::channel(()).0, _switch: switch })
    }

    /// Relays ports of 127.0.0.1 to the same ones of a machine, so that no fault comes between it and its clients.
    pub async fn publish(&self, index: usize, ports: &[u16]) -> anyhow::Result<()> {
        for port in ports {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).await?;
            let namespace = self.machines[index].namespace.clone();
            tokio::spawn(accept(listener, namespace, self.disconnect.subscribe()));
        }
        Ok(())
    }

    pub fn disconnect_clients(&self) {
        self.disconnect.send_replace(());
    }
}

async fn accept(listener: TcpListener, namespace: NetworkNamespace, mut disconnect: watch::Receiver<()>) {
    let mut relays = tokio::task::JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                let Ok((client, _)) = accepted else { return };
                relays.spawn(relay(client, namespace.clone()));
            }
            changed = disconnect.changed() => match changed {
                Ok(()) => relays.abort_all(),
                Err(_) => return,
            },
        }
        while relays.try_join_next().is_some() {}
    }
}

async fn relay(mut client: TcpStream, namespace: NetworkNamespace) -> anyhow::Result<()> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket =
        namespace.socket(|| Ok(net::socket_with(AddressFamily::INET, SocketType::STREAM, flags, None)?))?;
    let address: SocketAddr = client.local_addr()?;
    let mut server = TcpSocket::from_std_stream(socket.into()).connect(address).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    tokio::io::copy_bidirectional(&mut client, &mut server).await?;
    Ok(())
}
