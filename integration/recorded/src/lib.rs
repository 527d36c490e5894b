//! Checks today's wire and disk types against bytes that earlier releases wrote.
//!
//! A test opens a file of its crate with [`records!`], names the types that are sent or stored, and ends with
//! [`Records::check`]. Each sample in the file must decode, mean what it meant, and encode to the same bytes. Each
//! variant of each enum within those types must occur in a sample. `QUORATE_RECORD=1` appends the samples that are
//! missing, and never changes one.
//!
//! A meaning names fields and variants, but no type or module. After renaming a field or variant, edit the lines
//! `means`. Never edit released bytes.

mod file;
mod records;
#[cfg(test)]
mod tests;
mod walk;

pub use records::Records;

/// Opens `recorded/NAME.txt` of the calling crate.
#[macro_export]
macro_rules! records {
    ($name:literal) => {
        $crate::Records::open(concat!(env!("CARGO_MANIFEST_DIR"), "/recorded/", $name, ".txt"))
    };
}
