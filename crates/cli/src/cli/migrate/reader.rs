//! A role that may read every row, for the time of a comparison or an export. The admin login has no such right.

use super::login::ProgramLogin;
use super::programs::{ClientPrograms, until_signal};

/// The work gets the role's name. The role is dropped also after a signal.
pub async fn with_reader<T>(
    programs: &ClientPrograms,
    login: &ProgramLogin,
    work: impl AsyncFnOnce(&str) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let name = format!("temporary_reader_{}", quorate_config::hex(rand::random::<[u8; 8]>()));
    let create =
        format!("CREATE ROLE {name} BYPASSRLS IN ROLE pg_read_all_data; GRANT {name} TO CURRENT_USER;");
    programs.execute(login, &create).await?;
    let outcome = until_signal(work(&name)).await;
    let dropped = programs.execute(login, &format!("DROP ROLE {name};")).await;
    outcome.and_then(|value| dropped.map(|()| value))
}
