//! Placement, balance and drains, as pure functions of the map and of what the nodes report.
