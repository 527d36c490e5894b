//! Applications: clients with a real driver, whose bytes pass the daemon's own sessions, relays and gates. They pay, look
//! whether payments are there, and retry what they are told to retry.

use crate::net::{ByteStream, Net, Purpose};
use crate::oracle::{Fate, Oracle};
use crate::pg::backend::PASSWORD;
use crate::pg::sql::TUNE;
use crate::pg::wal::PaymentId;
use crate::scene::Conditions;
use crate::{dice::Dice, trace};
use quorate_model::{DatabaseId, NodeId};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Error, NoTls};

/// The longest that an application waits for an answer. Longer than a node holds a request.
const PATIENCE: Duration = Duration::from_secs(12);
/// Of a thousand, so many payments are given up after they were refused with 40001.
const GIVES_UP: u64 = 200;
/// Of a thousand, so many requests are the last of their connection.
const LEAVES: u64 = 20;
const REMEMBERED: usize = 30;

pub struct Application {
    pub me: NodeId,
    pub net: Arc<Net>,
    pub conditions: Arc<Conditions>,
    pub oracle: Arc<Oracle>,
    pub database: DatabaseId,
    pub name: String,
    pub nodes: Vec<NodeId>,
    /// It tries to turn off synchronous commit in each session.
    pub tunes: bool,
    pub working: watch::Receiver<bool>,
}

/// How a payment is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    /// In a transaction block.
    Block,
    /// By the extended protocol, without one.
    Statement,
    /// By the simple protocol, without one.
    Text,
}

/// Why a payment was not confirmed, and whether its commit had been sent.
struct Failure {
    error: Option<Error>,
    committing: bool,
}

impl Application {
    pub async fn run(self) {
        let mut dice = self.conditions.dice();
        let mut known = Vec::new();
        loop {
            sleep(dice.millis(5, 60)).await;
            if !*self.working.borrow() {
                continue;
            }
            let Some(&entry) = dice.pick(&self.nodes) else { return };
            if let Some(client) = self.connect(entry).await {
                self.work(client, &mut dice, &mut known).await;
            }
        }
    }

    async fn connect(&self, entry: NodeId) -> Option<Client> {
        let mut config = tokio_postgres::Config::new();
        config.user("sim").password(PASSWORD).dbname(&self.name);
        let stream = ByteStream::new(self.net.open(self.me, entry, Purpose::Client));
        let connected = timeout(PATIENCE, config.connect_raw(stream, NoTls)).await;
        match connected {
            Ok(Ok((client, connection))) => {
                tokio::spawn(connection);
                Some(client)
            }
            // A node that is down, or is not there yet.
            Ok(Err(error)) if error.as_db_error().is_none() => None,
            Ok(Err(error)) => {
                trace::note(&format!(
                    "an application does not get into {} at {entry}: {}",
                    self.name,
                    told(&error)
                ));
                None
            }
            Err(_) => None,
        }
    }

    /// Until the connection is over.
    async fn work(&self, client: Client, dice: &mut Dice, known: &mut Vec<PaymentId>) {
        if self.tunes {
            let accepted = patient(client.batch_execute(TUNE)).await.is_ok();
            trace::note(&format!("an application turns off synchronous commit: {accepted}"));
        }
        while !client.is_closed() && !dice.chance(LEAVES) {
            sleep(dice.millis(5, 60)).await;
            if !*self.working.borrow() {
                return;
            }
            match dice.pick(known).copied().filter(|_| dice.chance(400)) {
                Some(payment) => self.look(&client, payment).await,
                None => {
                    let payment = PaymentId(self.conditions.serial());
                    let goes_on = self.pay(&client, payment, dice).await;
                    if known.len() == REMEMBERED {
                        known.remove(dice.below(REMEMBERED as u64) as usize);
                    }
                    known.push(payment);
                    if !goes_on {
                        return;
                    }
                }
            }
        }
    }

    async fn look(&self, client: &Client, payment: PaymentId) {
        let before = self.oracle.payment(self.database, payment);
        let sql = format!("SELECT count(*) FROM payments WHERE id = {}", payment.0);
        let answer = timeout(PATIENCE, client.query_typed(&sql, &[])).await;
        if let Ok(Ok(rows)) = answer
            && let Some(Ok(count)) = rows.first().map(|row| row.try_get::<_, i64>(0))
        {
            self.oracle.looked(self.database, payment, before, count as u64);
        }
    }

    /// Makes a payment, once, and notes what it was told of it last. False: the connection is of no use any more.
    async fn pay(&self, client: &Client, payment: PaymentId, dice: &mut Dice) -> bool {
        let before = self.oracle.payment(self.database, payment);
        let (fate, goes_on) = loop {
            let way = match dice.below(10) {
                0..6 => Way::Block,
                6..9 => Way::Statement,
                _ => Way::Text,
            };
            let Err(failure) = self.try_to_pay(client, payment, way).await else { break (Fate::Done, true) };
            let code = failure.error.as_ref().and_then(Error::code);
            if let Some(error) = &failure.error {
                trace::note(&format!("{payment:?} by {way:?}: {}", told(error)));
            }
            match code {
                Some(code) if *code == SqlState::T_R_SERIALIZATION_FAILURE => {
                    let goes_on = way != Way::Block || roll_back(client).await;
                    if !goes_on || dice.chance(GIVES_UP) {
                        break (Fate::Refused, goes_on);
                    }
                }
                // No server was found for it, or none that writes.
                Some(code) if ["57P03", "53200", "25006", "53100"].contains(&code.code()) => {
                    break (Fate::Refused, roll_back(client).await);
                }
                _ => {
                    let fate = if failure.committing { Fate::Unknown } else { Fate::Refused };
                    // Behind an answer that did not come, nothing is known of the session.
                    break (fate, failure.error.is_some() && roll_back(client).await);
                }
            }
        };
        self.oracle.paid(self.database, payment, before, fate);
        goes_on
    }

    async fn try_to_pay(&self, client: &Client, payment: PaymentId, way: Way) -> Result<(), Failure> {
        let sql = format!("INSERT INTO payments VALUES ({})", payment.0);
        let at = |committing| move |error: Option<Error>| Failure { error, committing };
        match way {
            Way::Block => {
                patient(client.batch_execute("BEGIN")).await.map_err(at(false))?;
                patient(client.batch_execute(&sql)).await.map_err(at(false))?;
                patient(client.batch_execute("COMMIT")).await.map_err(at(true))
            }
            Way::Statement => patient(client.query_typed(&sql, &[])).await.map(drop).map_err(at(true)),
            Way::Text => patient(client.batch_execute(&sql)).await.map_err(at(true)),
        }
    }
}

async fn roll_back(client: &Client) -> bool {
    patient(client.batch_execute("ROLLBACK")).await.is_ok()
}

async fn patient<T>(answer: impl Future<Output = Result<T, Error>>) -> Result<T, Option<Error>> {
    match timeout(PATIENCE, answer).await {
        Ok(answer) => answer.map_err(Some),
        Err(_) => Err(None),
    }
}

fn told(error: &Error) -> String {
    match error.as_db_error() {
        Some(error) => {
            format!("{} {} ({})", error.code().code(), error.message(), error.detail().unwrap_or_default())
        }
        None => error.to_string(),
    }
}
