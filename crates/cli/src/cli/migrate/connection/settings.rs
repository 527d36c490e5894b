//! Completes a connection string from the service file, the environment and the home directory, in libpq's order.

use super::parameters::LoginParameters;
use crate::failure::hinted;
use anyhow::{Context, bail, ensure};
use quorate_reconfig_agent::instance::OsUser;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The variable of each is `PG` and its name in capitals, without underscores.
const WITH_VARIABLE: &str = "host hostaddr port user password passfile options require_auth channel_binding sslmode \
    sslnegotiation sslcert sslkey sslcertmode sslrootcert sslcrl sslcrldir sslsni requirepeer gssencmode \
    ssl_min_protocol_version ssl_max_protocol_version target_session_attrs krbsrvname";
const WITHOUT_VARIABLE: &str = "dbname service application_name connect_timeout sslpassword replication keepalives \
    keepalives_idle keepalives_interval keepalives_count tcp_user_timeout";
/// These change neither which servers are accepted nor how the connection is protected.
const IGNORED: &str = "client_encoding fallback_application_name sslcompression gsslib gssdelegation \
    load_balance_hosts min_protocol_version max_protocol_version";
const TLS_VERSIONS: &str = "TLSv1 TLSv1.1 TLSv1.2 TLSv1.3";
const CHOICES: [(&str, &str); 8] = [
    ("sslmode", "disable allow prefer require verify-ca verify-full"),
    ("sslnegotiation", "postgres direct"),
    ("sslcertmode", "disable allow require"),
    ("channel_binding", "disable prefer require"),
    ("gssencmode", "disable prefer"),
    ("target_session_attrs", "any read-write read-only primary standby prefer-standby"),
    ("ssl_min_protocol_version", TLS_VERSIONS),
    ("ssl_max_protocol_version", "TLSv1.2 TLSv1.3"),
];
const HOME_FILES: [(&str, &str); 5] = [
    ("passfile", ".pgpass"),
    ("sslrootcert", ".postgresql/root.crt"),
    ("sslcrl", ".postgresql/root.crl"),
    ("sslcert", ".postgresql/postgresql.crt"),
    ("sslkey", ".postgresql/postgresql.key"),
];
/// Distributions build libpq with different directories.
const SYSTEM_DIRECTORIES: [&str; 3] = ["/etc/postgresql-common", "/etc/sysconfig/pgsql", "/etc"];
const SOCKET_DIRECTORIES: [&str; 2] = ["/var/run/postgresql", "/tmp"];

/// All that decides how a connection is made.
#[derive(Clone)]
pub struct LoginSettings(pub LoginParameters);

pub struct ServerHost {
    /// A host name, an address, or a socket's directory.
    pub name: String,
    /// The `hostaddr`, which spares the lookup of the name.
    pub address: Option<String>,
    pub port: u16,
}

fn is_in(words: &str, word: &str) -> bool {
    words.split(' ').any(|one| one == word)
}

impl LoginSettings {
    pub fn with_user_defaults(mut all: LoginParameters) -> anyhow::Result<LoginSettings> {
        let home = std::env::home_dir().unwrap_or_else(|| "/nonexistent".into());
        if let Some(service) = all.get("service").map(str::to_owned).or(std::env::var("PGSERVICE").ok()) {
            for (name, value) in find_service(&service, &home)?.0 {
                all.set_default(&name, &value);
            }
        }
        for name in WITH_VARIABLE.split(' ') {
            if let Ok(value) = std::env::var(format!("PG{}", name.replace('_', "").to_ascii_uppercase())) {
                all.set_default(name, &value);
            }
        }
        all.0.retain(|_, value| !value.is_empty());
        if all.get("sslrootcert") == Some("system") {
            all.set_default("sslmode", "verify-full");
            ensure!(
                all.get("sslmode") == Some("verify-full"),
                "sslrootcert=system needs sslmode=verify-full"
            );
        }
        if std::env::var("PGREQUIRESSL").is_ok_and(|value| value == "1") {
            all.set_default("sslmode", "require");
        }
        for (name, file) in HOME_FILES {
            all.set_default(name, &home.join(file).to_string_lossy());
        }
        if all.get("user").is_none() {
            let own = OsUser::name_of(rustix::process::geteuid().as_raw());
            all.set("user", &own.context("it names no user")?);
        }
        ensure!(
            all.get("gssencmode") != Some("require"),
            hinted(
                "GSSAPI encryption is not supported",
                "give sslmode=verify-full instead of gssencmode=require"
            )
        );
        for name in all.0.keys() {
            ensure!(
                !name.starts_with("oauth_"),
                hinted(
                    "OAuth is not supported",
                    format!("remove {name}, and log in by a password or a certificate")
                )
            );
            let is_known = [WITH_VARIABLE, WITHOUT_VARIABLE, IGNORED].iter().any(|names| is_in(names, name));
            ensure!(
                is_known,
                hinted(format!("the connection parameter {name} is not supported"), "correct or remove it")
            );
        }
        for (name, choices) in CHOICES {
            ensure!(
                all.get(name).is_none_or(|value| is_in(choices, value)),
                "{name} must be one of: {choices}"
            );
        }
        Ok(LoginSettings(all))
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name)
    }

    /// Zero and negative numbers turn a limit off.
    pub(super) fn positive_number(&self, name: &str) -> anyhow::Result<Option<u32>> {
        let number = self.get(name).map(|text| text.trim().parse::<i32>()).transpose();
        let number = number.with_context(|| format!("{name} is not a number"))?;
        Ok(number.filter(|number| *number > 0).map(i32::unsigned_abs))
    }

    /// libpq passes over a certificate or a list that does not exist.
    pub(super) fn existing_path(&self, name: &str) -> Option<&Path> {
        self.get(name).map(Path::new).filter(|path| path.exists())
    }

    pub(super) fn hosts(&self) -> anyhow::Result<Vec<ServerHost>> {
        let list = |name: &str| Vec::from_iter(self.get(name).into_iter().flat_map(|all| all.split(',')));
        let names = list("host");
        let addresses = list("hostaddr");
        let ports = list("port");
        let count = names.len().max(addresses.len()).max(1);
        ensure!(
            [names.len(), addresses.len()].iter().all(|length| [0, count].contains(length))
                && [0, 1, count].contains(&ports.len()),
            "host, hostaddr and port list different numbers of servers"
        );
        let mut hosts = Vec::new();
        for at in 0..count {
            let port = ports.get(at).or(ports.first()).filter(|port| !port.is_empty());
            let port = port.map_or(Ok(5432), |port| port.parse::<u16>()).context("the port is not valid")?;
            let address = addresses.get(at).copied().filter(|address| !address.is_empty());
            let name = names.get(at).copied().filter(|name| !name.is_empty()).or(address);
            // Anybody can create a socket in /tmp, so it counts only where the usual directory is missing.
            let default = SOCKET_DIRECTORIES[usize::from(!Path::new(SOCKET_DIRECTORIES[0]).exists())];
            hosts.push(ServerHost {
                name: name.unwrap_or(default).to_owned(),
                address: address.map(str::to_owned),
                port,
            });
        }
        Ok(hosts)
    }

    pub(super) fn password_for(&self, host: &ServerHost) -> anyhow::Result<String> {
        let missing = || hinted("the server asks for a password", "give it in PGPASSWORD or ~/.pgpass");
        if let Some(password) = self.get("password") {
            return Ok(password.to_owned());
        }
        let file = self.existing_path("passfile").ok_or_else(missing)?;
        ensure!(
            file.metadata()?.permissions().mode() & 0o077 == 0,
            hinted(format!("other users have access to {}", file.display()), "give it the mode 600")
        );
        let text = read(file)?;
        let port = host.port.to_string();
        let database = self.get("dbname").unwrap_or_default();
        let user = self.get("user").unwrap_or_default();
        let local = SOCKET_DIRECTORIES.contains(&host.name.as_str()).then_some("localhost");
        let mut names = local.into_iter().chain([host.name.as_str()]);
        names.find_map(|name| password_in(&text, [name, &port, database, user])).ok_or_else(missing)
    }
}

fn read(file: &Path) -> anyhow::Result<String> {
    let bytes = std::fs::read(file).with_context(|| file.display().to_string())?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn find_service(service: &str, home: &Path) -> anyhow::Result<LoginParameters> {
    let own = std::env::var_os("PGSERVICEFILE").map_or(home.join(".pg_service.conf"), PathBuf::from);
    let directories = match std::env::var_os("PGSYSCONFDIR") {
        Some(directory) => vec![PathBuf::from(directory)],
        None => SYSTEM_DIRECTORIES.map(PathBuf::from).to_vec(),
    };
    let shared = directories.iter().map(|directory| directory.join("pg_service.conf"));
    for file in [own].into_iter().chain(shared).filter(|file| file.exists()) {
        if let Some(found) = service_in(&read(&file)?, service).with_context(|| file.display().to_string())? {
            return Ok(found);
        }
    }
    bail!(hinted(format!("the service {service} is not defined"), "name its file in PGSERVICEFILE"))
}

fn service_in(text: &str, service: &str) -> anyhow::Result<Option<LoginParameters>> {
    let heading = format!("[{service}]");
    let mut lines = text.lines().map(str::trim).zip(1u32..);
    if !lines.any(|(line, _)| line.starts_with(&heading)) {
        return Ok(None);
    }
    let mut all = LoginParameters::default();
    for (line, number) in lines.take_while(|(line, _)| !line.starts_with('[')) {
        match line.split_once('=') {
            _ if line.is_empty() || line.starts_with('#') => {}
            _ if line.starts_with("ldap") => bail!(hinted(
                format!("line {number} is an LDAP lookup, which is not supported"),
                "give its result in the URL"
            )),
            Some((name, value)) => all.set_default(name, value),
            _ => bail!("line {number} is not NAME=VALUE"),
        }
    }
    Ok(Some(all))
}

/// `wanted` has the host, the port, the database and the user.
fn password_in(text: &str, wanted: [&str; 4]) -> Option<String> {
    text.lines().filter(|line| !line.starts_with('#')).find_map(|mut line| {
        for value in wanted {
            let (field, rest) = first_field(line);
            line = rest.filter(|_| field == value || line.starts_with("*:"))?;
        }
        Some(first_field(line).0)
    })
}

/// Also returns what follows the field's colon.
fn first_field(line: &str) -> (String, Option<&str>) {
    let mut field = String::new();
    let mut letters = line.chars();
    loop {
        match letters.next() {
            Some('\\') => field.push(letters.next().unwrap_or('\\')),
            Some(':') => return (field, Some(letters.as_str())),
            Some(letter) => field.push(letter),
            None => return (field, None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn the_first_matching_line_has_the_password(user in r"[a:\\ä]{1,6}", password in "[ -~ä]{1,12}") {
            let escape = |text: &str| text.replace('\\', r"\\").replace(':', r"\:");
            let line = format!("*:1:*:{}:{}", escape(&user), escape(&password));
            let text = format!("# note\nh:2:*:*:no\n\\*:1:*:*:no\nh:1\n{line}\r\n*:*:*:*:no");
            prop_assert_eq!(password_in(&text, ["h", "1", "shop", &user]), Some(password));
        }

        #[test]
        fn a_service_ends_at_the_next_heading(value in "[!-~ä]{1,12}") {
            let text = format!("[older]\nport=1\n[old]\n# note\n\n password={value}\r\npassword=no\n[new]\nbad");
            let found = service_in(&text, "old").unwrap().unwrap();
            prop_assert_eq!(found.0, [("password".to_owned(), value)].into());
            prop_assert!(service_in(&text, "new").is_err() && service_in(&text, "ol").unwrap().is_none());
        }
    }
}
