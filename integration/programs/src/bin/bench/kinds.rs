//! The kinds of work that applications send, as pgbench scripts, and the ways in which it is sent.

use clap::ValueEnum;
use serde::Serialize;

/// pgbench's scale, which has the 500,000 accounts that the scripts choose from.
pub const SCALE: u32 = 5;

/// Beside pgbench's tables. The 500 tables with triggers make the catalog that of a real application.
pub const SCHEMA: &str = "
    CREATE TABLE notes (id bigserial PRIMARY KEY, body text);
    CREATE TABLE audited (id bigserial PRIMARY KEY, n int);
    CREATE TABLE audit (n int);
    CREATE FUNCTION balance(a int) RETURNS int LANGUAGE plpgsql AS $$
        DECLARE b int;
        BEGIN
            EXECUTE format('SELECT abalance FROM %I WHERE aid = $1', 'pgbench_accounts') INTO b USING a;
            RETURN b;
        END $$;
    CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS $$
        BEGIN INSERT INTO audit VALUES (new.n); RETURN new; END $$;
    CREATE TRIGGER keep AFTER INSERT ON audited FOR EACH ROW EXECUTE FUNCTION keep();
    DO $$ BEGIN FOR n IN 1..500 LOOP
        EXECUTE format('CREATE TABLE t%s (id serial PRIMARY KEY, n int CHECK (n > 0), at timestamptz DEFAULT now())', n);
        EXECUTE format('CREATE TRIGGER keep AFTER INSERT ON t%s FOR EACH ROW EXECUTE FUNCTION keep()', n);
    END LOOP; END $$";

/// Removes the rows that a run has inserted.
pub const CLEAN_UP: &str = "TRUNCATE notes, audited, audit";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum BenchWorkKind {
    /// One row by its key.
    PointRead,
    /// The same in a text of 2 kB, as an ORM writes it.
    OrmText,
    /// 2,000 rows.
    ManyRows,
    /// A transaction that sets its tenant and reads.
    RowSecurity,
    /// A function that composes its query.
    DynamicSql,
    /// Twenty reads in one round trip.
    Pipeline,
    /// Single inserts by one client.
    OneWriter,
    /// An insert that a trigger records.
    Trigger,
    /// A transaction that updates, reads and inserts.
    Transfer,
    /// 1,000 rows in a text of 100 kB.
    BatchInsert,
    /// A temporary table that lives for one transaction.
    TempTable,
    /// Creates, alters, uses and drops a table.
    Migration,
}

impl BenchWorkKind {
    /// The protocol, the number of clients, and the statements.
    pub fn script(self) -> (&'static str, usize, String) {
        const READ: &str = "SELECT abalance FROM pgbench_accounts WHERE aid = :id;\n";
        const NOTE: &str = "INSERT INTO notes (body) VALUES ('x');\n";
        let list = |count, item: fn(usize) -> String| Vec::from_iter((0..count).map(item)).join(", ");
        let (protocol, clients, statements) = match self {
            BenchWorkKind::PointRead => ("extended", 8, READ.to_owned()),
            BenchWorkKind::OrmText => {
                let columns = list(60, |n| format!(r#""a"."abalance" AS "column_{n}""#));
                let from = r#"FROM "pgbench_accounts" "a" WHERE "a"."aid" = :id LIMIT 21 /* trace=:id */"#;
                ("simple", 8, format!("SELECT {columns} {from};"))
            }
            BenchWorkKind::ManyRows => {
                ("extended", 4, "SELECT * FROM pgbench_accounts WHERE aid BETWEEN :id AND :id + 2000;".into())
            }
            BenchWorkKind::RowSecurity => (
                "extended",
                8,
                format!("BEGIN;\nSELECT set_config('app.tenant', :id::text, true);\n{READ}COMMIT;"),
            ),
            BenchWorkKind::DynamicSql => ("extended", 8, "SELECT balance(:id);".into()),
            BenchWorkKind::Pipeline => {
                ("extended", 4, format!("\\startpipeline\n{}\\endpipeline", READ.repeat(20)))
            }
            BenchWorkKind::OneWriter => ("extended", 1, NOTE.to_owned()),
            BenchWorkKind::Trigger => ("extended", 8, "INSERT INTO audited (n) VALUES (:id);".into()),
            BenchWorkKind::Transfer => {
                let update = "UPDATE pgbench_accounts SET abalance = abalance + 1 WHERE aid = :id;\n";
                ("extended", 8, format!("BEGIN;\n{update}{READ}{NOTE}COMMIT;"))
            }
            BenchWorkKind::BatchInsert => {
                let rows = list(1000, |n| format!("('{}')", format!("row {n} ").repeat(12)));
                ("simple", 2, format!("INSERT INTO notes (body) VALUES {rows};"))
            }
            BenchWorkKind::TempTable => {
                let create = "CREATE TEMP TABLE t (n int) ON COMMIT DROP;\n";
                ("simple", 4, format!("BEGIN;\n{create}INSERT INTO t VALUES (1);\nCOMMIT;"))
            }
            BenchWorkKind::Migration => {
                let create = "CREATE TABLE m (id serial PRIMARY KEY, n int CHECK (n > 0));\nALTER TABLE m ADD note text;\n";
                (
                    "simple",
                    1,
                    format!("{create}INSERT INTO m (n) VALUES (1);\nSELECT * FROM m;\nDROP TABLE m;"),
                )
            }
        };
        (protocol, clients, format!("\\set id random(1, {})\n{statements}\n", SCALE * 100_000))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum PoolingMode {
    Session,
    Transaction,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum EntryNode {
    /// The primary's node.
    Primary,
    /// Another node.
    Other,
}

/// The name on the command line.
pub fn name_of(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}
