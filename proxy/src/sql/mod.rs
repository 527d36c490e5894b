//! What executing a statement may do to its session, known from its text and from the database's catalog.
//!
//! PostgreSQL does not report that a session's state has changed. So a statement counts as harmless only where that can be
//! shown: its command is known to leave the session alone, and nothing that it names (functions, tables with triggers,
//! views, policies, defaults, operators) leads to something that does not. Whatever else is executed, the server is asked
//! afterwards what the session holds.

mod blocks;
mod calls;
mod catalog;
mod closure;
mod commands;
mod composed;
mod effects;
pub mod guard;
mod harmless;
mod lexer;
pub mod named;
mod reader;
mod settings;
mod statement;
mod text;
mod variables;
mod words;

pub use catalog::{Catalog, Uses};
pub use closure::{Definitions, Object, Source, When};
pub use effects::{Effects, Reading};
pub use harmless::does_something;
pub use named::preparing;
pub use statement::add_name;
pub use text::{TextReader, read, read_standard};
pub use variables::{ANY_VARIABLE, mentioned, uses_any_variable};

#[cfg(test)]
mod tests;
