//! Removes a compose project however this process ends.
//!
//! Containers are the engine's children and outlive a test that is killed. So a shell waits for the end of a pipe that
//! only this process holds. It has its own process group, which Ctrl-C does not reach.

use anyhow::{Context, ensure};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// The engine may still finish a request of a command that was interrupted, hence the further passes.
const SCRIPT: &str = r#"
read -r _
docker() { timeout 120 docker "$@" 2>/dev/null; }
mine="label=com.docker.compose.project=$0"
for pass in 1 2 3 4 5; do
    docker unpause $(docker ps --quiet --filter "$mine" --filter status=paused)
    docker rm --force $(docker ps --all --quiet --filter "$mine")
    docker volume rm $(docker volume ls --quiet --filter "$mine")
    docker network rm $(docker network ls --quiet --filter "$mine")
    docker image rm "$1"
    sleep 0.3
    left=$(docker ps --all --quiet --filter "$mine"; docker volume ls --quiet --filter "$mine"
        docker network ls --quiet --filter "$mine")
    [ -z "$left" ] || continue
    [ -O "$2" ] && [ ! -L "$2" ] || exit 0
    for image in "$2"/*.image; do
        losetup --noheadings --output NAME --associated "$image" | xargs --no-run-if-empty losetup --detach
    done
    exec rm -rf --one-file-system "$2"
done
exit 1
"#;

pub(super) struct Janitor(Child);

impl Janitor {
    /// `directory` need not exist. Its files `*.image` may be attached to loop devices.
    pub fn start(project: &str, image: &str, directory: &Path) -> anyhow::Result<Janitor> {
        let mut shell = Command::new("sh");
        shell.args(["-c", SCRIPT, project, image]).arg(directory).process_group(0);
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        Ok(Janitor(shell.spawn().context("starting sh")?))
    }

    pub fn clean(&mut self) -> anyhow::Result<()> {
        // Waiting closes the pipe.
        ensure!(self.0.wait()?.success(), "containers, volumes, files or a network could not be removed");
        Ok(())
    }
}

impl Drop for Janitor {
    fn drop(&mut self) {
        let _ = self.clean();
    }
}
