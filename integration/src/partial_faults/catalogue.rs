//! The kinds of partial fault.

use clap::ValueEnum;

/// A variant's comment is its row in the manual.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum PartialFault {
    /// Packets above 1,400 bytes are lost
    LargePackets,
    /// Large packets to the node are lost
    LargePacketsIn,
    /// Large packets from the node are lost
    LargePacketsOut,
    /// Jumbo frames are lost
    JumboFrames,
    /// Incoming TCP connections are blocked
    NoInboundTcp,
    /// Outgoing TCP connections are blocked
    NoOutboundTcp,
    /// All TCP is blocked
    NoTcp,
    /// All UDP is blocked
    NoUdp,
    /// No packet reaches the node
    NoPacketsIn,
    /// No packet leaves the node
    NoPacketsOut,
    /// A firewall forgets the open connections
    ForgottenConnections,
    /// The link to one other node is cut
    CutPair,
    /// 25 % of the packets are lost
    PacketLoss,
    /// The link is down for 3 s of every 6 s
    FlappingLink,
    /// The node sends at 1 Mbit/s
    SlowLink,
    /// The disk hangs
    HungDisk,
    /// Each flush takes 2.2 s
    SlowDisk,
    /// The disk is full
    FullDisk,
    /// The postmaster gets SIGTERM
    PostmasterSigterm,
    /// The postmaster is stopped
    PostmasterStopped,
    /// The walsenders or the walreceiver are stopped
    ReplicationStopped,
    /// PostgreSQL's files in /dev/shm are deleted
    SharedMemoryDeleted,
    /// A catalog file of the tenant's database is unreadable
    UnreadableCatalog,
}

impl PartialFault {
    pub fn all() -> &'static [PartialFault] {
        PartialFault::value_variants()
    }

    pub fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    pub fn description(self) -> String {
        let value = self.to_possible_value();
        value.and_then(|value| value.get_help().map(ToString::to_string)).unwrap_or_default()
    }

    /// The MTU of the network in which the fault can happen.
    pub fn mtu(self) -> u32 {
        if self == PartialFault::JumboFrames { 9000 } else { 1500 }
    }

    /// Whether open sessions go on committing while new ones cannot begin.
    pub fn stops_only_logins(self) -> bool {
        use PartialFault::*;
        matches!(self, PostmasterSigterm | PostmasterStopped | SharedMemoryDeleted | UnreadableCatalog)
    }
}
