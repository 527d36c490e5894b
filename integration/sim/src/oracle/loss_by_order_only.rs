//! Each loss of data needs its own order from an operator (safety:loss-by-order-only).

use quorate_model::Database;

/// `orders` is how often an operator has accepted a loss of this database.
pub fn record(record: &Database, orders: u64) -> Result<(), String> {
    if record.epoch.data_loss <= orders {
        return Ok(());
    }
    Err(format!(
        "loss-by-order-only: {}: epoch {} counts more losses than the {orders} that an operator ordered",
        record.id, record.epoch
    ))
}
