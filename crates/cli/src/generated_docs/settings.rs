//! Settings, from their table.

use super::page::ReferencePage;
use quorate_admin::language::setting::{expected, shown};
use quorate_model::settings::ALL;
use quorate_model::settings::parameter_roles::TUNING_PARAMETERS;

#[test]
fn page_is_current() {
    let mut page = ReferencePage::new("Settings", "crates/model/src/settings/table.rs");
    page.paragraph(
        "Change a setting on the admin port with `ALTER CLUSTER`, `ALTER TIER`, `ALTER SERVER` or `ALTER DATABASE`.\n\
         `SHOW SETTINGS` lists the values in force and their source. A node's own settings are in its\n\
         [configuration file](configuration.md).",
    );
    page.code("sql", "ALTER DATABASE shop.app SET pool_mode = 'transaction';\nSHOW SETTINGS OF shop.app;\nALTER DATABASE shop.app RESET pool_mode;");
    page.paragraph(
        "A database inherits from its server, and a server from the cluster. For limits and PostgreSQL's parameters, a server or a\n\
         database that has a `tier` inherits from that tier instead. Those, and settings of replication and placement, can change together in one\n\
         `SET (name = value, …)`; each of the others takes a statement of its own. `RESET ALL` resets only the tier and the limits.",
    );
    page.paragraph(
        "A statement takes its own [role](../security.md#operators) and that of each of its settings (42501). Every `ALTER`\n\
         of a setting takes `admin`, so the role `operator` gives settings only to a database that it creates.",
    );
    for group in ALL.chunk_by(|a, b| a.group == b.group) {
        page.heading(&format!("{:?}", group[0].group).replace("Postgres", "PostgreSQL"));
        page.table(&["Setting", "Set on", "Role", "Default", "Values", "Meaning"]);
        for setting in group {
            let scopes = Vec::from_iter(setting.scopes.iter().map(|scope| scope.name())).join(", ");
            let default = Some(shown(setting, setting.default)).filter(|text| !text.is_empty());
            let default = default.map_or("unset".to_owned(), |text| format!("`{text}`"));
            page.row(
                setting.name,
                &[&scopes, setting.role.name(), &default, &expected(setting), setting.help],
            );
        }
    }
    page.heading("Roles for parameters");
    let tuning = TUNING_PARAMETERS.join("`, `");
    page.paragraph(&format!(
        "PostgreSQL's parameters take `admin`, except that `operator` suffices for `{tuning}`."
    ));
    page.heading("Fixed parameters");
    page.paragraph("Every other [parameter of PostgreSQL](../parameters.md) can be set too, except its options for developers and these:");
    page.table(&["Parameters", "Why"]);
    for (names, reason) in quorate_model::settings::fixed::FIXED_PARAMETERS {
        page.row(&names.join("`, `"), &[reason]);
    }
    page.check("settings.md");
}
