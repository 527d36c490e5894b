//! `SHOW AVAILABILITY` and `SHOW INTERRUPTIONS`.

use super::membership::refusal;
use super::protocol::{admin, port};
use crate::AdminContext;
use quorate_model::Command;
use quorate_model::availability::{AvailabilityCommand, Interruption, InterruptionCause, Month};
use tokio_postgres::{Client, SimpleQueryMessage};

async fn shown(client: &Client, statement: &str) -> Vec<String> {
    let text = |message| match message {
        SimpleQueryMessage::Row(row) => {
            let value = |at| match row.get(at) {
                Some(text) => text.parse::<f64>().map_or(text.to_owned(), |number| number.to_string()),
                None => "-".to_owned(),
            };
            Some(Vec::from_iter((0..row.len()).map(value)).join(" "))
        }
        _ => None,
    };
    client.simple_query(statement).await.unwrap().into_iter().filter_map(text).collect()
}

#[tokio::test]
async fn months_are_shown_for_databases_and_summed_for_their_server() {
    let port = port().await;
    let (cluster, client) = (&port.cluster, admin(&port).await);
    let create = "CREATE SERVER s ADMIN u PASSWORD 'p'; CREATE DATABASE s.app; CREATE DATABASE s.log";
    client.batch_execute(create).await.unwrap();
    cluster.settle("app");
    cluster.settle("log");
    assert_eq!(shown(&client, "SHOW AVAILABILITY; SHOW INTERRUPTIONS").await, [""; 0], "not measured yet");

    let new_year = Month::named("2027-01").unwrap().start_ms();
    let app = cluster.map().database_named("s", "app").unwrap().id;
    let reports = [
        (new_year - 1_000, Some(new_year + 500), InterruptionCause::Failover),
        (new_year + 8_000, None, InterruptionCause::QuorumLost),
    ];
    let reports = reports.map(|(from_ms, until_ms, cause)| (app, Interruption { from_ms, until_ms, cause }));
    let begin = AvailabilityCommand::Begin { now_ms: new_year - 3_000 };
    for command in [begin, AvailabilityCommand::Record(reports.into())] {
        cluster.apply(Command::Availability(command)).unwrap();
    }
    *cluster.now_ms.lock() = new_year + 10_000;

    let january =
        ["s app 2027-01 75 10 2.5 2 t", "s log 2027-01 100 10 0 0 f", "s - 2027-01 87.5 20 2.5 2 t"];
    assert_eq!(shown(&client, "SHOW AVAILABILITY").await, january);
    assert_eq!(shown(&client, "show availability server s month 2027-01").await, january);
    let december = "s app 2026-12 66.666666 3 1 1 f";
    assert_eq!(shown(&client, "SHOW AVAILABILITY DATABASE s.app").await, [december, january[0]]);
    let both = [
        "s app 2026-12-31T23:59:59.000Z 2027-01-01T00:00:00.500Z 1.5 failover -",
        "s app 2027-01-01T00:00:08.000Z - 2 quorum lost -",
    ];
    assert_eq!(shown(&client, "SHOW INTERRUPTIONS SERVER s").await, both);
    assert_eq!(shown(&client, "SHOW INTERRUPTIONS MONTH '2026-12'").await, both[..1]);
    assert_eq!(shown(&client, "SHOW INTERRUPTIONS DATABASE s.log").await, [""; 0]);

    client.batch_execute("DROP DATABASE s.app").await.unwrap();
    assert_eq!(shown(&client, "SHOW AVAILABILITY").await, [january[1], "s - 2027-01 87.5 20 2.5 2 f"]);
}

#[tokio::test]
async fn unknown_names_and_months_are_refused() {
    let port = port().await;
    let client = admin(&port).await;
    for (statement, expected) in [
        ("SHOW AVAILABILITY MONTH 'May'", "22023 \"May\" is not a month"),
        ("SHOW INTERRUPTIONS MONTH '1999-01'", "22023 there are no figures for 1999-01"),
        ("SHOW AVAILABILITY SERVER x", "server \"x\" does not exist"),
        ("SHOW AVAILABILITY x", "42601 syntax error"),
    ] {
        let refused = refusal(&client, statement).await;
        assert!(refused.contains(expected), "{refused}");
    }
}
