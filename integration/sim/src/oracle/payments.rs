//! Reported outcomes are true: a committed payment exists, a refused one does not, and retries never
//! duplicate one.

use crate::wal::{PaymentId, Record, SimRecordKind};
use std::collections::BTreeMap;

/// The last outcome reported to the application.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PaymentOutcome {
    Done,
    /// The outcome was unknown, but a lookup found the payment.
    Seen,
    /// Not committed: 40001, or an error before the commit was sent.
    Refused,
    #[default]
    Unknown,
}

#[derive(Default)]
pub struct Payments(BTreeMap<PaymentId, PaymentOutcome>);

fn verdict(payment: PaymentId, fate: PaymentOutcome, count: u64, by: &str) -> Result<(), String> {
    let number = payment.0;
    match (fate, count) {
        (_, 2..) => Err(format!("payment {number} is there {count} times{by}")),
        (PaymentOutcome::Done, 0) => Err(format!("payment {number} was done and is not there{by}")),
        (PaymentOutcome::Seen, 0) => Err(format!("payment {number} was seen and is not there any more{by}")),
        (PaymentOutcome::Refused, 1) => {
            Err(format!("payment {number} was refused, \"nothing has been committed\", and is there{by}"))
        }
        _ => Ok(()),
    }
}

impl Payments {
    pub fn fate(&self, payment: PaymentId) -> PaymentOutcome {
        self.0.get(&payment).copied().unwrap_or_default()
    }

    pub fn record(&mut self, payment: PaymentId, fate: PaymentOutcome) {
        self.0.insert(payment, fate);
    }

    /// Checks a lookup against the outcome known before it began.
    pub fn check_lookup(
        &mut self,
        payment: PaymentId,
        before: PaymentOutcome,
        count: u64,
    ) -> Result<(), String> {
        if count > 0 && self.fate(payment) == PaymentOutcome::Unknown {
            self.0.insert(payment, PaymentOutcome::Seen);
        }
        verdict(payment, before, count, " in a lookup")
    }

    fn counts(log: &[Record]) -> BTreeMap<PaymentId, u64> {
        let mut counts = BTreeMap::new();
        for record in log {
            if let SimRecordKind::Payment { id, .. } = record.kind {
                *counts.entry(id).or_default() += 1;
            }
        }
        counts
    }

    /// After a forced recovery, forgets the payments that the WAL lacks. Returns their number.
    pub fn forget_lost(&mut self, log: &[Record]) -> u64 {
        let counts = Payments::counts(log);
        let mut given_up = 0;
        for (payment, fate) in &mut self.0 {
            if matches!(fate, PaymentOutcome::Done | PaymentOutcome::Seen) && !counts.contains_key(payment) {
                *fate = PaymentOutcome::Unknown;
                given_up += 1;
            }
        }
        given_up
    }

    pub fn check(&self, log: &[Record]) -> Result<(), String> {
        let counts = Payments::counts(log);
        counts.iter().try_for_each(|(payment, count)| verdict(*payment, self.fate(*payment), *count, ""))?;
        self.0.iter().try_for_each(|(payment, fate)| {
            verdict(*payment, *fate, counts.get(payment).copied().unwrap_or(0), "")
        })
    }
}
