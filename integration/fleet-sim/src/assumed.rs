//! The durations of all that is modelled. Those called measured are one machine's medians of a lost node in `make bench`.

use std::time::Duration;

/// Measured: until a neighbour suspects a node.
pub const DETECT: Duration = Duration::from_millis(184);
/// Measured: the sum of the steps until the old primary's lease has run out.
pub const LEASE: Duration = Duration::from_millis(354);
/// Half of the measured `record`, which is two entries.
pub const COMMIT: Duration = Duration::from_micros(2_400);
/// Measured.
pub const FENCE: Duration = Duration::from_micros(3_400);
/// Measured.
pub const PROMOTE: Duration = Duration::from_micros(26_500);
/// Measured by `make bench-tenants`: the time from the lease's end until the last lost primary commits, times the cores,
/// for each primary. The new primary's node is charged all of it.
pub const FAILOVER_CPU: Duration = Duration::from_millis(213);
/// How many processors each node has.
pub const PROCESSORS: usize = 8;
/// Measured, with the attaching of the standbys.
pub const BARRIER: Duration = Duration::from_millis(20);
/// Measured.
pub const OPEN: Duration = Duration::from_micros(600);
/// One way through the network.
pub const HOP: Duration = Duration::from_micros(250);
/// The longest election timeout of the map.
pub const MAP_ELECTION: Duration = Duration::from_millis(500);
/// The base backup of a small database.
pub const COPY: Duration = Duration::from_secs(1);
/// The leader sends each entry to each node at 10 Gbit/s.
pub const LEADER_BYTES_A_SECOND: f64 = 1.25e9;
/// As the map batches proposals.
pub const PROPOSALS_AN_ENTRY: usize = 128;
pub const ENTRIES_IN_FLIGHT: usize = 2;
