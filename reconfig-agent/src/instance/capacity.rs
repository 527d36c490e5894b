//! Chooses the [`Capacity`] with which an instance starts.
//!
//! A standby starts with what `pg_control` demands, which is what its primary ran with. Other values are requested for
//! one start only, so the start after a failed one falls back by itself.

use super::error::InstanceError;
use super::files::{self, Durability, blocking};
use super::lifecycle::StartRole;
use super::{Inner, Instance, StopMode, process, spawn, tool};
use quorate_model::{Capacity, ClusterSetting};
use rustix::process::Signal;
use std::time::Duration;

const CHECK_DEADLINE: Duration = Duration::from_secs(30);
/// For the stop of a primary, and for its start after a clean stop.
const RESTART_DEADLINE: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct StartValues {
    /// Of the latest start.
    current: Option<Capacity>,
    /// For the next start only.
    requested: Option<Capacity>,
    /// The most that `pg_control` demanded at any start since the last request. It shows only the latest change that was
    /// replayed, and the next start may replay several.
    demanded: Option<Capacity>,
}

impl StartValues {
    fn for_standby(&mut self, control: Capacity) -> Capacity {
        let requested = self.requested.take();
        let earlier = self.demanded.filter(|_| requested.is_none());
        let demanded = *self.demanded.insert(control.at_least(earlier.unwrap_or(control)));
        demanded.at_least(requested.unwrap_or(demanded))
    }
}

impl Instance {
    /// The values of the latest start.
    pub fn capacity(&self) -> Capacity {
        self.inner.capacity()
    }

    /// Uses `values` for the next start, or more where a standby's WAL demands it.
    pub fn request_capacity(&self, values: Capacity) {
        self.inner.start_values.lock().requested = Some(values);
    }

    /// The primary's values at the point that replay has reached.
    pub async fn demanded_capacity(&self) -> Result<Capacity, InstanceError> {
        self.inner.demanded_capacity().await
    }

    /// Has PostgreSQL allocate shared memory and semaphores for `values` and exit, as initdb does to choose its defaults.
    /// The running instance is not touched.
    pub async fn check_capacity(&self, values: Capacity) -> Result<(), InstanceError> {
        const WHAT: &str = "postgres --check";
        let scratch = self.inner.paths.scratch();
        let (inner, directory) = (self.inner.clone(), scratch.clone());
        blocking(WHAT, move || {
            let source = inner.paths.data.join("PG_VERSION");
            let major =
                super::no_links::read_text(&source).map_err(InstanceError::file("reading", &source))?;
            files::remove_tree(&directory)?;
            // It stays the daemon's until it is filled.
            let notify = directory.join("pg_notify");
            [&directory, &notify].into_iter().try_for_each(|path| files::make_directory(path, 0o700))?;
            inner.user.own(&notify)?;
            let mut settings =
                format!("log_line_prefix = ''\nshared_buffers = {}MB\n", inner.limits.shared_buffers_mib);
            settings.extend(ClusterSetting::ALL.map(|s| format!("{} = {}\n", s.name(), values[s])));
            let contents = [
                ("PG_VERSION", major),
                ("postgresql.conf", settings),
                ("postgresql.auto.conf", String::new()),
            ];
            contents.iter().try_for_each(|(name, text)| {
                files::replace(&directory.join(name), text, Durability::Volatile, Some(&inner.user))
            })?;
            inner.user.own(&directory)
        })
        .await?;
        let mut command = spawn::command(&self.inner.pg.bin("postgres"), &self.inner.user, Signal::KILL);
        command.args(["--check", "-F", "-D"]).arg(&scratch);
        let checked = tool::run(WHAT, command, CHECK_DEADLINE, |_| {}).await;
        checked.and(blocking(WHAT, move || files::remove_tree(&scratch)).await)
    }

    /// Restarts a primary as a primary: the only way to lower a value, since a hot standby cannot start below its WAL.
    /// The caller has just promoted it and has admitted neither sessions nor standbys.
    pub async fn restart_primary(&self, values: Capacity) -> Result<(), InstanceError> {
        let _only_one = self.inner.lifecycle.lock().await;
        self.stop(StopMode::Fast, RESTART_DEADLINE).await?;
        if let Some(reason) = self.unusable_reason() {
            return Err(InstanceError::Unusable(reason));
        }
        self.request_capacity(values);
        self.inner.prepare(StartRole::Primary).await?;
        process::launch(&self.inner).await?;
        self.inner.wait_until_answering(RESTART_DEADLINE).await
    }
}

impl Inner {
    pub fn capacity(&self) -> Capacity {
        self.start_values.lock().current.unwrap_or(self.limits.capacity)
    }

    /// What the next start as a primary will use.
    pub fn requested_capacity(&self) -> Capacity {
        self.start_values.lock().requested.unwrap_or(self.limits.capacity)
    }

    /// Decides the values of the start that is being prepared.
    pub async fn choose_capacity(&self, role: StartRole) {
        if role != StartRole::Standby {
            let mut values = self.start_values.lock();
            *values = StartValues { current: values.requested, ..StartValues::default() };
            return;
        }
        match self.demanded_capacity().await {
            Ok(control) => {
                let mut values = self.start_values.lock();
                values.current = Some(values.for_standby(control));
            }
            // The start goes ahead: PostgreSQL reports best what is wrong with its control file.
            Err(error) => tracing::warn!(replica = %self.replica, %error, "pg_control cannot be read"),
        }
    }

    async fn demanded_capacity(&self) -> Result<Capacity, InstanceError> {
        capacity_in(&self.control_data().await?)
    }
}

pub(super) fn capacity_in(control: &super::control::ControlData) -> Result<Capacity, InstanceError> {
    ClusterSetting::ALL.into_iter().try_fold(Capacity::default(), |values, setting| {
        let label = format!("{} setting", setting.name().replace("transaction", "xact"));
        Ok(values.with(setting, control.get(&label)?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ClusterSetting::{Connections, WalSenders};

    #[test]
    fn a_request_holds_for_one_start_and_never_goes_below_the_log() {
        let log = Capacity::default();
        let requested = Some(log.with(Connections, 500).with(WalSenders, 10));
        let mut values = StartValues { requested, ..StartValues::default() };
        assert_eq!(values.for_standby(log), log.with(Connections, 500));
        assert_eq!(values.for_standby(log), log);
    }

    #[test]
    fn starts_do_not_alternate_between_two_changes_in_the_log() {
        let (base, mut values) = (Capacity::default(), StartValues::default());
        let first = values.for_standby(base.with(Connections, 500));
        assert_eq!(values.for_standby(base.with(WalSenders, 20)), first.with(WalSenders, 20));
        values.requested = Some(base);
        assert_eq!(values.for_standby(base), base);
    }
}
