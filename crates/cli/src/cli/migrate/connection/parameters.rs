//! libpq's connection strings: URLs, and lists of `key=value`.

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use std::collections::BTreeMap;

#[derive(Clone, Default)]
pub struct LoginParameters(pub BTreeMap<String, String>);

fn decode(text: &str) -> Option<String> {
    percent_decode_str(text).decode_utf8().ok().filter(|text| !text.contains('\0')).map(String::from)
}

impl LoginParameters {
    /// There is no error text, because one could repeat the password.
    pub fn parse(text: &str) -> Option<LoginParameters> {
        let text = text.trim_start();
        match ["postgresql://", "postgres://"].iter().find_map(|scheme| text.strip_prefix(scheme)) {
            Some(rest) => LoginParameters::of_url(rest.trim_end()),
            None => LoginParameters::of_pairs(text),
        }
    }

    fn of_url(text: &str) -> Option<LoginParameters> {
        let authority = &text[..text.find('/').unwrap_or(text.len())];
        let (login, rest) = authority.rfind('@').map_or(("", text), |at| (&text[..at], &text[at + 1..]));
        // A part of a password with a slash or a question mark would be taken for a host, and shown in errors.
        if login.contains('?') || rest.split('=').next()?.contains('@') {
            return None;
        }
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (addresses, database) = place.split_once('/').unwrap_or((place, ""));
        let mut all = LoginParameters::of_addresses(addresses);
        for (name, value) in [("user", user), ("password", password), ("dbname", database)] {
            all.set(name, value);
        }
        all.0.retain(|_, value| !value.is_empty());
        for value in all.0.values_mut() {
            *value = decode(value)?;
        }
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=')?;
            all.set(&decode(name)?, &decode(value)?);
        }
        Some(all)
    }

    /// Reads a list such as `db1:6432,[::1]:6432`.
    pub fn of_addresses(addresses: &str) -> LoginParameters {
        let mut hosts = Vec::new();
        let mut ports = Vec::new();
        for one in addresses.split(',') {
            let (host, port) = one.rsplit_once(':').filter(|_| !one.ends_with(']')).unwrap_or((one, ""));
            hosts.push(host.trim_matches(['[', ']']));
            ports.push(port);
        }
        LoginParameters([("host".to_owned(), hosts.join(",")), ("port".to_owned(), ports.join(","))].into())
    }

    fn of_pairs(mut text: &str) -> Option<LoginParameters> {
        let mut all = LoginParameters::default();
        loop {
            let (name, rest) = text.split_once('=')?;
            let name = name.trim_end();
            if !name.chars().all(|letter| letter.is_ascii_lowercase() || letter == '_') {
                return None;
            }
            let quoted = rest.trim_start().strip_prefix('\'');
            let mut letters = quoted.unwrap_or(rest.trim_start()).chars();
            let mut value = String::new();
            loop {
                match letters.next() {
                    Some('\\') => value.push(letters.next()?),
                    Some('\'') if quoted.is_some() => break,
                    Some(letter) if quoted.is_some() || !letter.is_ascii_whitespace() => value.push(letter),
                    None if quoted.is_some() => return None,
                    _ => break,
                }
            }
            all.set(name, &value);
            text = letters.as_str().trim_start();
            if text.is_empty() {
                return Some(all);
            }
        }
    }

    /// As in libpq, an empty value selects the built-in default.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    pub fn set(&mut self, name: &str, value: &str) {
        let (name, value) = match (name, value) {
            ("ssl", "true") | ("requiressl", "1") => ("sslmode", "require"),
            ("requiressl", "0") => ("sslmode", "prefer"),
            other => other,
        };
        self.0.insert(name.to_owned(), value.to_owned());
    }

    pub fn set_default(&mut self, name: &str, value: &str) {
        self.0.entry(name.to_owned()).or_insert_with(|| value.to_owned());
    }

    pub fn url(&self) -> String {
        let pairs = self
            .0
            .iter()
            .map(|(name, value)| format!("{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC)));
        format!("postgresql:///?{}", Vec::from_iter(pairs).join("&"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn all_forms_give_the_same_parameters(password in "[ -~ä]{1,12}") {
            let encoded = utf8_percent_encode(&password, NON_ALPHANUMERIC);
            let quoted = quorate_proxy::sql::quote::conninfo_value(&password);
            let expected = format!(
                "postgresql:///?dbname=shop&host=a%2C%3A%3A1&password={encoded}&port=1%2C&sslmode=require&user=me"
            );
            for text in [
                format!("postgres://me@a:1,[::1]/shop?password={encoded}&ssl=true"),
                format!("postgresql://me:{encoded}@a:1,[::1]/other?sslmode=require&dbname=shop"),
                format!("host=a,::1 port = 1, user=me password={quoted} dbname=shop sslmode=require"),
                expected.clone(),
            ] {
                prop_assert_eq!(&LoginParameters::parse(&text).unwrap().url(), &expected);
            }
        }

        #[test]
        fn a_password_that_is_not_encoded_is_taken_or_refused(password in "Z[a@?:#/&]{0,6}Z") {
            match LoginParameters::parse(&format!("postgresql://me:{password}@host/shop")) {
                Some(all) => prop_assert_eq!(all.get("password"), Some(password.as_str())),
                None => prop_assert!(password.contains(['/', '?'])),
            }
        }

        #[test]
        fn no_text_gives_a_value_with_a_zero_byte(text in r"(postgres://)?([aä=' \\@:/?&,\[\]]|%00){0,16}") {
            let all = LoginParameters::parse(&text).unwrap_or_default();
            prop_assert!(all.0.values().all(|value| !value.contains('\0')));
        }
    }
}
