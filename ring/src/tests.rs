//! Rings on loopback sockets: in this process, against a scripted peer, and in a child that is paused.
//! Large ones in virtual time.

mod bed;
mod freeze;
mod large;
mod leases;
mod membership;
mod recorded;
mod wire;
