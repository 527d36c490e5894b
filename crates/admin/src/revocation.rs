//! Notices that a caller was dropped or has a new password, so that its sessions and statements end at once.

use crate::auth::AdminCaller;
use crate::context::AdminContext;
use quorate_model::SqlError;

pub fn refusal(caller: &AdminCaller) -> SqlError {
    let message = format!("operator \"{}\" was dropped, or has a new password", caller.name);
    SqlError::login_refused(message).hint("Log in again.").fatal()
}

pub async fn until_revoked(context: &dyn AdminContext, caller: &AdminCaller) -> SqlError {
    let mut changes = context.map_watch();
    let is_in_map = caller.verifier.is_some() || caller.token.is_some();
    if is_in_map {
        while caller.role(&context.map()).is_some() {
            if changes.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    } else {
        caller.replaced.clone().unwrap_or_default().cancelled_owned().await;
    }
    refusal(caller)
}
