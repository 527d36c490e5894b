//! Methods and constants of release 0.8, in terms of their successors.

use crate::backups::settings::ArchiveSetting;
use crate::backups::{ArchiveRecord, RequestedJob, RequestedJobKind};
use crate::settings::SettingKind;
use crate::{NodeId, PartitionMap, Release, SqlError, Term};
use std::ops::RangeInclusive;

#[deprecated(note = "use `Feature::release`")]
impl Release {
    pub const V0_2: Release = Release { major: 0, minor: 2 };
    pub const V0_3: Release = Release { major: 0, minor: 3 };
    pub const V0_4: Release = Release { major: 0, minor: 4 };
    pub const V0_5: Release = Release { major: 0, minor: 5 };
    pub const V0_6: Release = Release { major: 0, minor: 6 };
    pub const V0_7: Release = Release { major: 0, minor: 7 };
    pub const V0_8: Release = Release { major: 0, minor: 8 };
}

impl PartitionMap {
    #[deprecated(note = "use `supports`")]
    pub fn all_understand(&self, release: Release) -> bool {
        self.all_nodes_run(release, release >= Release { major: 0, minor: 6 })
    }

    #[deprecated(note = "use `supports`, or `Release::of` with the node's version")]
    pub fn understands(&self, node: NodeId, release: Release) -> bool {
        self.nodes.get(&node).is_some_and(|record| Release::of(&record.version) >= release)
    }
}

#[deprecated(note = "use the kind of `Term::setting`")]
#[allow(deprecated)]
impl Term {
    pub fn range(self) -> RangeInclusive<u64> {
        match self.setting().kind {
            SettingKind::Quantity(_, least, most) => least..=most,
            _ => 0..=u64::MAX,
        }
    }

    /// `None` is `unlimited`.
    pub fn parse(self, text: &str) -> Result<Option<u64>, String> {
        if ["unlimited", "none"].iter().any(|word| text.trim().eq_ignore_ascii_case(word)) {
            return Ok(None);
        }
        let value = self.unit().parse(text).filter(|value| self.range().contains(value));
        value.map(Some).ok_or_else(|| format!("\"{text}\" is not a valid value for {}", self.name()))
    }
}

impl ArchiveRecord {
    #[deprecated(note = "use `requested`")]
    pub fn errand(&self, kind: RequestedJobKind) -> &RequestedJob {
        self.requested(kind)
    }
}

impl ArchiveSetting {
    #[deprecated(note = "use the default of `ArchiveSetting::setting`")]
    pub fn default_s(self) -> Option<u64> {
        self.setting().default.parse().ok()
    }
}

impl SqlError {
    #[deprecated(note = "use `new`")]
    pub fn error(code: &'static str, message: impl Into<String>) -> SqlError {
        SqlError::new(code, message)
    }

    #[deprecated(note = "use `hint`")]
    pub fn with_hint(self, hint: impl Into<String>) -> SqlError {
        self.hint(hint)
    }

    #[deprecated(note = "use `at`")]
    pub fn with_position(self, position: usize) -> SqlError {
        self.at(position)
    }

    #[deprecated(note = "use `quorate_admin::language::cursor::not_sql`")]
    pub fn not_sql(position: usize) -> SqlError {
        SqlError::not_supported("this is the admin port: it accepts admin statements, not SQL")
            .at(position)
            .hint("SHOW HELP lists the statements. SQL goes to the client port of any node.")
    }

    #[deprecated(note = "use `unavailable` and `fatal`")]
    pub fn into_fatal(self) -> SqlError {
        SqlError { code: SqlError::UNAVAILABLE.into(), ..self.fatal() }
    }

    #[deprecated(note = "compare `code` with `SqlError::UNAVAILABLE`")]
    pub fn is_unavailable(&self) -> bool {
        self.code == SqlError::UNAVAILABLE
    }

    #[deprecated(note = "use `bytes` of a `notice` or `warning`")]
    pub fn notice_bytes(&self) -> Vec<u8> {
        let mut message = self.bytes();
        message[0] = b'N';
        message
    }
}

#[cfg(test)]
#[allow(deprecated)]
mod tests {
    use super::*;

    #[test]
    fn forwarders_give_the_results_of_release_0_8() {
        assert_eq!(Term::Cpu.range(), 10..=100_000);
        assert_eq!(Term::Storage.parse("1GB"), Ok(Some(1 << 30)));
        assert_eq!(Term::Storage.parse(" Unlimited"), Ok(None));
        assert!(Term::Storage.parse("1MB").is_err());
        assert_eq!(ArchiveSetting::Keep.default_s(), Some(14 * 86_400));
        assert_eq!(ArchiveSetting::Address.default_s(), None);
        assert_eq!(crate::availability::civil_date(19_782), (2024, 2, 29));
        let error = SqlError::error("42501", "no").into_fatal();
        assert_eq!((error.severity, &*error.code), ("FATAL", "57P03"));
    }
}
