//! A replica that lost its data never becomes primary before it is rebuilt (safety:rewound-past-floor).

use quorate_model::{DatabaseId, ReplicaId};

pub fn check(database: DatabaseId, primary: ReplicaId, was_emptied: bool) -> Result<(), String> {
    if was_emptied {
        return Err(format!(
            "rewound-past-floor: {database}: {primary} lost its data and opened its gate all the same"
        ));
    }
    Ok(())
}
