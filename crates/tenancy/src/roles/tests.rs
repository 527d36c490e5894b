use super::changes::{Baseline, withhold_excess};
use super::held::{HeldRole, HeldRoles};
use quorate_model::roles::{RoleFields, ServerRoles};
use std::collections::BTreeSet;

/// Each role as its oid, its name and its fields, such as `password=x in.readers=m`.
fn held(roles: &[(u32, &str, &str)]) -> HeldRoles {
    let role = |&(oid, name, fields): &(u32, &str, &str)| {
        let fields = fields.split(' ').filter_map(|field| field.split_once('='));
        let fields = RoleFields(fields.map(|(field, value)| (field.to_owned(), value.to_owned())).collect());
        HeldRole { oid, name: name.to_owned(), is_foreign: name == "ops", fields, grants: Vec::new() }
    };
    HeldRoles {
        all: [(1, "demo", "")].iter().chain(roles).map(role).collect(),
        admin: "demo".into(),
        has_grantors: false,
    }
}

/// One sync, up to its statements.
fn sync(
    baseline: &mut Baseline,
    held: &HeldRoles,
    server: &mut ServerRoles,
    mentioned: &[&str],
) -> Vec<String> {
    let mentioned = BTreeSet::from_iter(mentioned.iter().map(|name| (*name).to_owned()));
    let mut changes = baseline.changes(held, &mentioned);
    withhold_excess(&mut changes, server);
    server.change(changes);
    let wanted = baseline.wanted(held, server, &[]);
    let steps = held.steps_to(&wanted);
    if steps.is_empty() {
        baseline.remember(held, &wanted, server.version, &[], &mentioned);
    }
    steps.into_iter().map(|step| step.sql).collect()
}

fn first(held: &HeldRoles) -> Baseline {
    Baseline::first(held, &BTreeSet::new())
}

#[test]
fn an_older_role_stays_its_databases_until_the_admin_login_changes_it() {
    let (here, there) = (held(&[(2, "max", "password=a")]), held(&[(7, "max", "password=b")]));
    let (mut ours, mut theirs, mut server) = (first(&here), first(&there), ServerRoles::default());
    let by_itself = held(&[(2, "max", "password=c")]);
    assert!(sync(&mut ours, &by_itself, &mut server, &[]).is_empty() && server.roles.is_empty());
    assert!(sync(&mut theirs, &there, &mut server, &[]).is_empty());

    assert!(
        sync(&mut ours, &held(&[(2, "moritz", "password=d")]), &mut server, &["max", "moritz"]).is_empty()
    );
    assert_eq!(
        sync(&mut theirs, &there, &mut server, &[]),
        [r#"ALTER ROLE "max" RENAME TO "moritz""#, r#"ALTER ROLE "moritz" PASSWORD E'd'"#]
    );
    // A database that has missed all of it.
    assert!(sync(&mut ours, &held(&[]), &mut server, &["moritz"]).is_empty());
    assert_eq!(sync(&mut theirs, &there, &mut server, &[]), [r#"DROP ROLE "max""#]);
}

#[test]
fn what_a_drill_does_to_roles_never_reaches_the_server() {
    let real = held(&[(2, "web", "password=real")]);
    let mut server = ServerRoles::default();
    let mut baseline = first(&held(&[]));
    sync(&mut baseline, &real, &mut server, &[]);
    let before = server.clone();

    let drilled = held(&[(2, "web", "password=test"), (3, "tester", "password=t")]);
    let changes = baseline.changes(&drilled, &BTreeSet::new());
    assert_eq!(baseline.keep_local(&drilled, changes, &server).as_deref(), Some("web"));
    let steps = drilled.steps_to(&baseline.wanted(&drilled, &server, &[]));
    assert_eq!(
        Vec::from_iter(steps.into_iter().map(|step| step.sql)),
        [r#"ALTER ROLE "web" PASSWORD E'real'"#]
    );

    // The region has taken the server over.
    let set_back = held(&[(2, "web", "password=real"), (3, "tester", "password=t")]);
    assert!(sync(&mut baseline, &set_back, &mut server, &[]).is_empty());
    assert_eq!(server, before);
}

#[test]
fn changes_of_different_fields_in_two_databases_both_hold() {
    let (before, mut server) = (held(&[(2, "max", "password=a login=true")]), ServerRoles::default());
    let (mut ours, mut theirs) = (first(&held(&[])), first(&held(&[])));
    sync(&mut ours, &before, &mut server, &[]);
    sync(&mut theirs, &before, &mut server, &[]);
    sync(&mut ours, &held(&[(2, "max", "password=b login=true")]), &mut server, &[]);
    let steps = sync(&mut theirs, &held(&[(2, "max", "password=a login=false")]), &mut server, &[]);
    assert_eq!(steps, [r#"ALTER ROLE "max" PASSWORD E'b'"#]);
    assert_eq!(server.named("max").map(|(_, fields)| fields.get("login")), Some("false"));
}

#[test]
fn no_membership_passes_to_a_later_role_of_that_name() {
    let (mut ours, mut server) = (first(&held(&[])), ServerRoles::default());
    sync(&mut ours, &held(&[(2, "readers", ""), (3, "max", "in.readers=m")]), &mut server, &[]);
    sync(&mut ours, &held(&[(3, "max", "")]), &mut server, &[]);
    assert!(sync(&mut ours, &held(&[(3, "max", ""), (4, "readers", "")]), &mut server, &[]).is_empty());
}

#[test]
fn a_tenant_reaches_no_role_that_an_operator_has_made_strong() {
    let (mut ours, mut server) = (first(&held(&[])), ServerRoles::default());
    let mut here = held(&[(2, "ops", "password=a"), (3, "max", "in.ops=m")]);
    here.all[1].is_foreign = false;
    sync(&mut ours, &here, &mut server, &[]);
    let there = held(&[(9, "ops", "password=secret")]);
    assert_eq!(sync(&mut first(&there), &there, &mut server, &[]), [r#"CREATE ROLE "max""#]);
}

#[test]
fn two_roles_swap_their_names_while_a_membership_ends() {
    let before = held(&[(2, "blue", ""), (3, "green", ""), (4, "max", "in.blue=m"), (5, "eve", "in.blue=m")]);
    let (mut ours, mut theirs, mut server) = (first(&held(&[])), first(&held(&[])), ServerRoles::default());
    sync(&mut ours, &before, &mut server, &[]);
    sync(&mut theirs, &before, &mut server, &[]);
    let after = held(&[(2, "green", ""), (3, "blue", ""), (4, "max", "in.green=m"), (5, "eve", "")]);
    assert_eq!(sync(&mut ours, &after, &mut server, &[]), [""; 0]);
    let mut there = before.clone();
    there.all[4].grants = vec![("blue".into(), "demo".into())];
    assert_eq!(
        sync(&mut theirs, &there, &mut server, &[]),
        [
            r#"ALTER ROLE "blue" RENAME TO "quorate renames 2""#,
            r#"ALTER ROLE "green" RENAME TO "quorate renames 3""#,
            r#"ALTER ROLE "quorate renames 2" RENAME TO "green""#,
            r#"ALTER ROLE "quorate renames 3" RENAME TO "blue""#,
            r#"REVOKE "green" FROM "eve" CASCADE"#,
        ]
    );
}

#[test]
fn a_role_cannot_fill_its_servers_room() {
    let (mut ours, mut server) = (first(&held(&[])), ServerRoles::default());
    for round in 0..100 {
        let long = "x".repeat(100 * round);
        let fields = format!("login=true set.a.{long}==1 password={long}x");
        sync(&mut ours, &held(&[(2, "max", &fields)]), &mut server, &[]);
    }
    let fields = server.named("max").into_iter().flat_map(|(_, fields)| &fields.0);
    assert!((1_000..5_000).contains(&fields.map(|(field, value)| field.len() + value.len()).sum::<usize>()));
}

#[test]
fn recorded_baseline() {
    quorate_recorded::records!("roles-table").json::<Baseline>("baseline").check();
}

#[test]
fn a_dropped_role_that_had_to_stay_comes_back_when_it_is_altered() {
    let (made, mut server) = (held(&[(2, "web", "login=true password=a")]), ServerRoles::default());
    let mut live = first(&held(&[]));
    sync(&mut live, &made, &mut server, &[]);
    let mut restored = live.clone();
    sync(&mut live, &held(&[]), &mut server, &["web"]);

    let locked = held(&[(2, "web", "login=false")]);
    restored.remember(&locked, &restored.wanted(&made, &server, &[]), server.version, &[], &BTreeSet::new());
    assert_eq!(sync(&mut restored, &locked, &mut server, &["web"]), [r#"DROP ROLE "web""#]);
    assert!(
        sync(&mut restored, &held(&[(2, "web", "login=true password=b")]), &mut server, &["web"]).is_empty()
    );
    assert!(restored.orphans().is_empty());
    assert!(
        sync(&mut live, &held(&[]), &mut server, &[])
            .contains(&r#"ALTER ROLE "web" PASSWORD E'b'"#.to_owned())
    );
}
