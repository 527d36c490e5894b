//! Tells the statements that can run again, or be dropped, because they change nothing.

use super::Catalog;
use super::statement::ParseMode;
use super::text::analyse_as;
use super::tokens::{SqlTokenKind, tokenize};

/// Whether the text alone shows no write. What it calls may write all the same.
pub fn is_plain_read(text: &[u8]) -> bool {
    let is = |word: &[u8], all: &str| all.split(' ').any(|one| word.eq_ignore_ascii_case(one.as_bytes()));
    // Where a literal ends then depends on a setting, or on the client's encoding.
    if text.windows(2).any(|two| two == br"\'") {
        return false;
    }
    let mut is_first = true;
    tokenize(text).all(|token| match token.kind {
        _ if token.is(";") => {
            is_first = true;
            true
        }
        SqlTokenKind::Word | SqlTokenKind::QuotedName if std::mem::take(&mut is_first) => {
            is(token.inner, "select with table values show")
        }
        SqlTokenKind::Word | SqlTokenKind::QuotedName => {
            !is(token.inner, "insert update delete merge into share")
        }
        _ => true,
    })
}

/// Whether neither the text nor any function, view or policy that it reaches changes data or the session.
pub fn writes_nothing(text: &[u8], catalog: &Catalog) -> bool {
    is_plain_read(text) && analyse_as(text, Some(catalog), ParseMode::default()).reading.effects.is_none()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FunctionSource::{PlPgSql, Sql};
    use crate::{Definitions, Effects};

    #[test]
    fn a_write_is_found_behind_any_number_of_functions() {
        let mut all = Definitions::default();
        all.built_in(3036, "pg_notify");
        all.function(20_001, "reads", Sql("select count(*) from t"));
        all.function(20_002, "adds", PlPgSql("begin if true then insert into t values (1); end if; end"));
        all.function(20_003, "calls", Sql("select reads(), adds()"));
        all.function(20_004, "tells", PlPgSql("begin notify x; end"));
        all.function(20_005, "computes", PlPgSql("begin execute format('delete from %I', 't'); end"));
        all.name(crate::CatalogObject::Relation(20_010), "v");
        all.view(20_010, "{FUNCEXPR :funcid 20003 }");
        let catalog = all.catalog();
        for text in ["select 1", "SELECT reads(); show x", "(with a as (select 'insert') table a)", "-- ping"]
        {
            assert!(writes_nothing(text.as_bytes(), &catalog), "{text}");
        }
        for text in [
            "select adds()",
            "select calls()",
            "select tells()",
            "select computes()",
            "table v",
            "select pg_notify('a', 'b')",
            "select nextval('s')",
            "select 1; commit",
            "select 1 into t",
            "with a as (delete from t) select 1",
            "explain analyze insert into t values (1)",
            r"select 'a\', '; delete from t; --'",
        ] {
            assert!(!writes_nothing(text.as_bytes(), &catalog), "{text}");
        }
        assert_eq!(crate::analyse(b"select calls()", Some(&catalog)).effects, Effects::NONE);
    }
}
