//! Finds what an earlier cluster has left on a machine. `init` and `join` never overwrite it.

use crate::failure::hinted;
use anyhow::bail;
use quorate_config::Config;
use quorate_node::directory::stored::StoredMembers;
use std::path::{Path, PathBuf};

/// Exists from the first write of `init` or `join`, and becomes the configuration file with the last. While it exists,
/// the files beside it are that command's own.
pub fn unfinished_marker(config: &Path) -> PathBuf {
    let mut path = config.as_os_str().to_owned();
    path.push(".unfinished");
    path.into()
}

/// The marker's first line, a comment that begins with the command's name. Another release may have written it.
pub(super) struct MarkerHeading<'a> {
    pub command: &'a str,
}

impl<'a> MarkerHeading<'a> {
    /// No program reads the remark.
    pub(super) fn encode(&self, remark: &str) -> String {
        format!("# {} {remark}", self.command)
    }

    fn decode(text: &'a str) -> Option<MarkerHeading<'a>> {
        text.split_whitespace().nth(1).map(|command| MarkerHeading { command })
    }
}

/// Whether `command` was interrupted here. Refuses if the other one was.
pub fn check_unfinished(config: &Path, command: &str) -> anyhow::Result<bool> {
    let marker = unfinished_marker(config);
    let Ok(text) = std::fs::read_to_string(&marker) else { return Ok(false) };
    match MarkerHeading::decode(&text).map(|heading| heading.command) {
        Some(other) if other != command => bail!(hinted(
            format!("\"quorate {other}\" is unfinished on this machine"),
            format!("repeat it, or delete {} and the keys beside it to start anew", marker.display())
        )),
        _ => Ok(true),
    }
}

/// Refuses a machine that has a configuration file.
pub fn check_unconfigured(path: &Path) -> anyhow::Result<()> {
    if !path.exists() {
        return Ok(());
    }
    let Ok(config) = Config::load(path) else {
        bail!(hinted(
            format!("{} exists already", path.display()),
            "move it away if this machine is to start anew"
        ))
    };
    let cluster = config
        .cluster_name
        .or(config.cluster)
        .map_or("a cluster".to_owned(), |name| format!("cluster {name}"));
    bail!(hinted(
        format!("this machine is node {} of {cluster} already ({})", config.name, path.display()),
        format!(
            "start it with \"systemctl start quorate\". To use the \
         machine anew, remove the node from its cluster, then delete that file, the keys beside it and the contents of {}",
            config.data_dir.display()
        )
    ))
}

/// Refuses data and keys that the new node would take for its own. A map is allowed if an unfinished command made it.
pub fn check_empty(config: &Config, is_resumed: bool) -> anyhow::Result<()> {
    let has_entries = |path: &Path| std::fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_some());
    let data = &config.data_dir;
    // A daemon has run there if it has left its pid.
    let is_own_map = is_resumed && !data.join("pid").exists();
    if has_entries(&data.join("replicas")) || (has_entries(&data.join("map")) && !is_own_map) {
        let id = std::fs::read_to_string(data.join("replicas/cluster")).ok().map(|id| id.trim().to_owned());
        let name = StoredMembers::load(data).cluster_name.or(id);
        bail!(hinted(
            format!(
                "{} holds the data of {}",
                data.display(),
                name.map_or("another cluster".to_owned(), |name| format!("cluster {name}"))
            ),
            "move or delete its contents if they are no longer needed, or give another --data-dir"
        ));
    }
    let keys = [&config.cluster_key_file, &config.admin.password_file].into_iter().find(|path| path.exists());
    match keys.or(Some(&config.tls_dir).filter(|directory| has_entries(directory))) {
        Some(path) if !is_resumed => {
            bail!(hinted(format!("{} is left from another cluster", path.display()), "move or delete it"))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_markers_heading_is_frozen() {
        let stored = "# join has begun.";
        assert_eq!(MarkerHeading { command: "join" }.encode("has begun."), stored);
        assert_eq!(MarkerHeading::decode(stored).map(|heading| heading.command), Some("join"));
    }
}
