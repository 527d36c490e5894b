//! Keeps the daemon's connections to an instance for short statements.
//!
//! On an overloaded machine, periodic queries overlap and their callers give up. If each next one started another
//! backend, those starts alone would keep the machine overloaded. So few of them run at a time, and each outlives its
//! caller and returns its session. Other statements, such as those of a failover, never wait for them.

use super::error::InstanceError;
use super::session::{SqlPurpose, SqlRow, SqlSession, last_row, within};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate_tasks::spawn_once;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};

/// How many connections are kept, and how many periodic queries run at a time.
pub(super) const KEPT_SESSIONS: usize = 2;
/// A backend may hang, so a periodic query and its login each get only this much more time than the caller.
const EXTRA_TIME: Duration = Duration::from_secs(10);
const CONNECTING: &str = "connecting to the instance";

#[derive(Clone)]
pub struct SqlSessionPool {
    sockets: Arc<PathBuf>,
    idle: Arc<Mutex<Vec<SqlSession>>>,
    /// Unused sessions opened in advance, one per purpose.
    ahead: Arc<Mutex<Vec<(SqlPurpose, SqlSession)>>>,
    periodic_places: Arc<Semaphore>,
}

impl SqlSessionPool {
    pub fn new(sockets: PathBuf) -> SqlSessionPool {
        SqlSessionPool {
            sockets: Arc::new(sockets),
            idle: Arc::default(),
            ahead: Arc::default(),
            periodic_places: Arc::new(Semaphore::new(KEPT_SESSIONS)),
        }
    }

    pub fn clear(&self) {
        let dropped = (std::mem::take(&mut *self.idle.lock()), std::mem::take(&mut *self.ahead.lock()));
        drop(dropped);
    }

    /// Opens a session that will be needed soon, while there is something else to wait for. A session that cannot be
    /// opened now is opened when it is needed.
    pub async fn open_ahead(&self, purpose: SqlPurpose) {
        if self.ahead.lock().iter().any(|(known, _)| *known == purpose) {
            return;
        }
        if let Ok(session) = SqlSession::open(&self.sockets, purpose).await {
            self.ahead.lock().push((purpose, session));
        }
    }

    fn opened_ahead(&self, purpose: SqlPurpose) -> Option<SqlSession> {
        let mut ahead = self.ahead.lock();
        let at = ahead.iter().position(|(known, _)| *known == purpose)?;
        Some(ahead.swap_remove(at).1).filter(|session| !session.is_closed())
    }

    /// An unused session.
    pub async fn fresh(&self, purpose: SqlPurpose, deadline: Duration) -> Result<SqlSession, InstanceError> {
        if let Some(session) = self.opened_ahead(purpose) {
            return Ok(session);
        }
        within(CONNECTING, deadline, SqlSession::open(&self.sockets, purpose)).await
    }

    /// An idle or new connection. Return it with [`SqlSessionPool::keep`] after success.
    pub async fn quick(&self, deadline: Duration) -> Result<SqlSession, InstanceError> {
        let kept = std::iter::from_fn(|| self.idle.lock().pop()).find(|session| !session.is_closed());
        match kept {
            Some(session) => Ok(session),
            None => self.fresh(SqlPurpose::Quick, deadline).await,
        }
    }

    pub fn keep(&self, session: SqlSession) {
        let mut idle = self.idle.lock();
        if idle.len() < KEPT_SESSIONS && !session.is_closed() {
            idle.push(session);
        }
    }

    /// Runs periodic `work` on a kept connection. `deadline` includes the wait for a place and for a login. If the
    /// caller gives up, work that has begun goes on.
    pub async fn run_periodic<T: Send + 'static>(
        &self,
        what: &'static str,
        deadline: Duration,
        work: impl for<'s> FnOnce(&'s SqlSession) -> BoxFuture<'s, Result<T, InstanceError>> + Send + 'static,
    ) -> Result<T, InstanceError> {
        let lost = || InstanceError::Lost { what };
        let pool = self.clone();
        let limit = deadline + EXTRA_TIME;
        let (answer, answered) = oneshot::channel();
        within(what, deadline, async {
            let place = self.periodic_places.clone().acquire_owned().await.map_err(|_| lost())?;
            spawn_once("instance.periodic_query", async move {
                let _place = place;
                let outcome = match pool.quick(limit).await {
                    Ok(session) if answer.is_closed() => return pool.keep(session),
                    Ok(session) => {
                        let outcome = within(what, limit, work(&session)).await;
                        outcome.inspect(|_| pool.keep(session))
                    }
                    Err(error) => Err(error),
                };
                let _ = answer.send(outcome);
            });
            answered.await.map_err(|_| lost())?
        })
        .await
    }

    /// One quick statement on a kept connection.
    pub async fn rows(
        &self,
        what: &'static str,
        sql: &str,
        deadline: Duration,
    ) -> Result<Vec<SqlRow>, InstanceError> {
        let session = self.quick(deadline).await?;
        let rows = within(what, deadline, session.rows(what, sql)).await?;
        self.keep(session);
        Ok(rows)
    }

    pub async fn row(
        &self,
        what: &'static str,
        sql: &str,
        deadline: Duration,
    ) -> Result<SqlRow, InstanceError> {
        last_row(what, self.rows(what, sql, deadline).await?)
    }

    /// Runs [`SqlSession::repeated`] as a periodic query.
    pub async fn repeated(
        &self,
        what: &'static str,
        sql: &'static str,
        deadline: Duration,
    ) -> Result<Vec<SqlRow>, InstanceError> {
        self.run_periodic(what, deadline, move |session| Box::pin(session.repeated(what, sql))).await
    }

    pub async fn repeated_row(
        &self,
        what: &'static str,
        sql: &'static str,
        deadline: Duration,
    ) -> Result<SqlRow, InstanceError> {
        last_row(what, self.repeated(what, sql, deadline).await?)
    }
}
