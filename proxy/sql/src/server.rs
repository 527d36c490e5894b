//! Statements whose effect reaches beyond one instance: those about databases, roles and extensions.
//!
//! Such a statement is replaced by a `DO` block, so that PostgreSQL still decides when it runs: after `Bind`, in its
//! turn, and not in a failed transaction. The block ends with a notice by which the relay learns that it has run.

mod catalog_queries;
mod cursor;
mod order;
mod rewrite;
mod rights;
mod signal;
mod terms;

pub use order::{DatabaseStatement, StatementSyntaxError, is_role_grant, is_true};
pub use rewrite::{
    BY_ITSELF, EXTENSION_FUNCTION, OFFERED_EXTENSIONS, ROLE_FUNCTION, ROLE_STATEMENTS, RewriteContext,
    ServerRewrite, TRUSTED_EXTENSIONS, is_rewritten_drop, keep_quorum, may_concern_server, rewrite,
};

pub use signal::is_query;
pub use terms::{NOTICE_PREFIX, RewriteHelpers, RewriteNotice};

// Release 0.9 had these functions here.
pub use crate::quote::{identifier, literal, setting_value};

// Their names in release 0.8.
pub use {DatabaseStatement as DatabaseOrder, StatementSyntaxError as OrderSyntaxError};

#[cfg(test)]
mod tests;
