//! Statements whose effect reaches beyond one instance: those about databases, roles and extensions.
//!
//! Such a statement is replaced by a `DO` block, so that PostgreSQL still decides when it runs: after `Bind`, in its
//! turn, and not in a failed transaction. The block ends with a notice by which the relay learns that it has run.

mod order;
mod pieces;
mod rewrite;

pub use order::{DatabaseStatement, StatementSyntaxError};
pub use rewrite::{
    BY_ITSELF, EXTENSION_FUNCTION, NOTICE_PREFIX, OFFERED_EXTENSIONS, ROLE_FUNCTION, RewriteContext,
    ServerRewrite, is_rewritten_drop, may_concern_server, rewrite,
};

// Their names in release 0.8.
pub use {DatabaseStatement as DatabaseOrder, StatementSyntaxError as OrderSyntaxError};

#[cfg(test)]
mod tests;
