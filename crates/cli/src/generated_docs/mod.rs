//! Tests that generate the reference pages from the source. They fail if a page is stale or an item is
//! undocumented. With `QUORATE_WRITE_DOCS=1`, which `cargo xtask docs` sets, they write the pages instead.

mod command_line;
mod configuration;
mod errors;
mod metrics;
mod page;
mod problems;
mod settings;
mod source;
mod statements;
