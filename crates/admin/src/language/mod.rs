//! The building blocks that statements are parsed with.

pub mod cursor;
pub mod lexer;
pub mod parameter;
pub mod quote;
pub mod setting;
