//! Rings on loopback sockets: in this process, against a scripted peer, and in a child that is paused.

mod bed;
mod freeze;
mod leases;
mod membership;
mod wire;
