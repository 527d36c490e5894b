//! The value of the fact [`RESTORED_FROM`](quorate_model::backups::RESTORED_FROM). The map stores it, so its form
//! must not change.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestoredFrom<'a> {
    /// The source, as `server.database`.
    pub database: &'a str,
    pub folder: &'a str,
    /// A time or a WAL position.
    pub as_of: &'a str,
}

impl<'a> RestoredFrom<'a> {
    pub fn encode(self) -> String {
        format!("{} ({}) as of {}", self.database, self.folder, self.as_of)
    }

    /// Reads from the end, because a database's name may contain the separators.
    pub fn decode(fact: &'a str) -> Option<RestoredFrom<'a>> {
        let (source, as_of) = fact.rsplit_once(") as of ")?;
        let (database, folder) = source.rsplit_once(" (")?;
        Some(RestoredFrom { database, folder, as_of })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_frozen() {
        let stored = "shop.a (b) as of c (d7) as of 0/1000000";
        let origin = RestoredFrom { database: "shop.a (b) as of c", folder: "d7", as_of: "0/1000000" };
        assert_eq!(origin.encode(), stored);
        assert_eq!(RestoredFrom::decode(stored), Some(origin));
        assert_eq!(RestoredFrom::decode(""), None);
    }
}
