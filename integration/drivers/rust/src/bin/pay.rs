use std::{env, time::Duration};
use tokio_postgres::{Config, Error, NoTls};

async fn pay(config: &Config, key: &str, account: &str) -> Result<(), Error> {
    let (mut client, connection) = config.connect(NoTls).await?;
    tokio::spawn(connection);
    let tx = client.transaction().await?;
    let insert = "INSERT INTO payments VALUES ($1, $2, 100) ON CONFLICT DO NOTHING";
    if tx.execute(insert, &[&key, &account]).await? == 1 {
        tx.execute("UPDATE accounts SET balance = balance + 100 WHERE name = $1", &[&account]).await?;
    }
    tx.commit().await
}

fn may_retry(error: &Error) -> bool {
    error.code().is_none_or(|state| matches!(state.code(), "40001" | "08007" | "57P01" | "57P03"))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let args: Vec<String> = env::args().collect();
    let mut config: Config = format!("postgresql://{}?connect_timeout=5", env::var("NODES")?).parse()?;
    config.user(env::var("PGUSER")?).password(env::var("PGPASSWORD")?).dbname(env::var("PGDATABASE")?);
    let mut attempt = 1;
    loop {
        match pay(&config, &args[1], &args[2]).await {
            Err(error) if attempt < 10 && may_retry(&error) => {}
            result => return Ok(result?),
        }
        tokio::time::sleep(Duration::from_millis(20 << attempt)).await;
        attempt += 1;
    }
}
