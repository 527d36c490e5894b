//! Clean Debian machines for tests of the packages and the manual.
//!
//! A machine is a set of namespaces with a file system of its own, in which the real systemd is process 1. That needs
//! root but no container engine. The machines of a [`MachineSite`] share a switch and reach nothing else.

mod machine;
mod manual;
pub mod packages;
mod shell;
mod site;
mod tree;

pub use machine::TestMachine;
pub use manual::{ManualBlock, ManualCommand, ManualPage};
pub use shell::ShellOutcome;
pub use site::{MachineSite, with_machines};
