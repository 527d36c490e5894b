//! What the options of `CREATE DATABASE` ask for. Pure.

use quorate_model::tenants::{CREATION_OPTIONS, DEFAULT_CTYPE, OPTION_PREFIX};
use quorate_model::{Facts, SqlError, needs};
use std::collections::BTreeMap;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Creation {
    /// Of [`CREATION_OPTIONS`]. Empty for the default.
    pub options: BTreeMap<String, String>,
    pub template: Option<String>,
    pub owner: Option<String>,
    /// For `ALTER DATABASE`.
    pub later: String,
    pub refuses_logins: bool,
}

impl Creation {
    pub fn of(given: BTreeMap<String, String>) -> Result<Creation, SqlError> {
        let (mut creation, mut locale) = (Creation::default(), None);
        for (option, value) in given {
            let is_true = quorate_proxy::sql::server::is_true(&value);
            let unsupported =
                || SqlError::not_supported(format!("option \"{option}\" cannot be {value:?} here"));
            match option.as_str() {
                "owner" => creation.owner = Some(value),
                "template" => {
                    creation.template = Some(value).filter(|name| name != "template0" && name != "template1")
                }
                "locale" => locale = Some(value),
                "connection_limit" => {
                    let limit = value.parse::<i32>().ok().filter(|limit| *limit >= -1);
                    let limit = limit.ok_or_else(|| {
                        SqlError::invalid_value(format!("invalid connection limit: {value}"))
                    })?;
                    creation.later += &format!(" CONNECTION LIMIT {limit}");
                }
                "is_template" => creation.later += &format!(" IS_TEMPLATE {is_true}"),
                "allow_connections" => creation.refuses_logins = !is_true,
                "tablespace" if value != "pg_default" => return Err(unsupported()),
                "tablespace" | "strategy" | "oid" | "collation_version" => {}
                "encoding"
                    if ["utf8", "utf-8", "unicode", "6"]
                        .iter()
                        .any(|name| value.eq_ignore_ascii_case(name)) => {}
                "locale_provider" if value.eq_ignore_ascii_case("libc") => {}
                "locale_provider" => drop(creation.options.insert(option, value.to_ascii_lowercase())),
                _ if CREATION_OPTIONS.contains(&option.as_str()) => {
                    drop(creation.options.insert(option, value))
                }
                _ => return Err(SqlError::syntax(format!("option \"{option}\" not recognized"))),
            }
        }
        let options = &mut creation.options;
        // In PostgreSQL it must suit the C library too, even where another provider sorts.
        let meant = match options.get("locale_provider").map(String::as_str) {
            Some("icu") => &["icu_locale"][..],
            Some("builtin") => &["builtin_locale"],
            _ => &["lc_collate", "lc_ctype"],
        };
        for (option, locale) in meant.iter().filter_map(|option| Some((option, locale.clone()?))) {
            options.entry((*option).to_owned()).or_insert(locale);
        }
        if !options.is_empty() && creation.template.is_none() && !options.contains_key("lc_ctype") {
            let ctype = if options.contains_key("encoding") { "C" } else { DEFAULT_CTYPE };
            options.insert("lc_ctype".to_owned(), ctype.to_owned());
        }
        Ok(creation)
    }

    pub fn needs(&self) -> Vec<String> {
        let locales = ["lc_collate", "lc_ctype"]
            .into_iter()
            .filter_map(|option| needs::of_locale(self.options.get(option)?));
        let icu = self.options.get("locale_provider").is_some_and(|provider| provider == "icu");
        locales.chain(icu.then(|| needs::ICU.to_owned())).collect()
    }

    /// Whether the order of its indexes depends on the version of a library.
    pub fn sorts_by_library(&self) -> bool {
        let by_code_point =
            |locale: &String| [None, needs::of_locale(DEFAULT_CTYPE)].contains(&needs::of_locale(locale));
        self.options.contains_key("icu_locale")
            || self.options.get("lc_collate").is_some_and(|locale| !by_code_point(locale))
    }

    pub fn facts(&self) -> Facts {
        self.options
            .iter()
            .map(|(option, value)| (format!("{OPTION_PREFIX}{option}"), value.clone()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn creation(options: &str) -> Result<Creation, SqlError> {
        let options = options.split(' ').filter_map(|option| option.split_once('='));
        Creation::of(options.map(|(option, value)| (option.to_owned(), value.to_owned())).collect())
    }

    #[test]
    fn a_locale_goes_to_its_provider() {
        assert_eq!(creation("encoding=Unicode template=template0 strategy=wal_log"), Ok(Creation::default()));
        let icu = creation("locale_provider=ICU locale=de-DE").unwrap();
        assert_eq!([&icu.options["icu_locale"], &icu.options["lc_ctype"]], ["de-DE", DEFAULT_CTYPE]);
        assert!(icu.sorts_by_library() && icu.needs().contains(&needs::ICU.to_owned()));
        let libc = creation("locale=de_DE.UTF-8 lc_collate=C").unwrap();
        assert_eq!(
            (libc.sorts_by_library(), libc.needs()),
            (false, Vec::from_iter(needs::of_locale("de_DE.utf8")))
        );
        assert_eq!(creation("encoding=LATIN1").unwrap().options["lc_ctype"], "C");
    }

    #[test]
    fn what_cannot_be_done_is_refused() {
        for (options, code) in
            [("tablespace=fast", "0A000"), ("connection_limit=x", "22023"), ("colour=red", "42601")]
        {
            assert_eq!(creation(options).unwrap_err().code, code);
        }
    }
}
