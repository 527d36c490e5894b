//! An empty crate that depends on every third-party crate of the workspace.
//!
//! Cargo chooses the features of dependencies by the packages that a command selects, and compiles each choice anew.
//! Every package has this one as a dev-dependency, so `cargo test -p CRATE` chooses as the whole workspace does.
