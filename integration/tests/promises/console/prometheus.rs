//! The dashboards and the alerts, against a Prometheus that scrapes the cluster.

use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::driver::{http, http_get};
use quorate_integration::{Cluster, binaries, wait};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

/// Series that this cluster cannot have. The promise `regions` reads them.
const OF_REGIONS: &str = "quorate_geo_";

fn packaged(file: &str) -> PathBuf {
    binaries::sources().join("../packages").join(file)
}

pub struct Prometheus {
    port: u16,
    _server: Child,
}

impl Prometheus {
    pub async fn start(cluster: &Cluster) -> anyhow::Result<Option<Prometheus>> {
        let unpacked = binaries::cache().map(|cache| cache.join("prometheus")).filter(|file| file.is_file());
        let Some(program) = unpacked.or(binaries::system("prometheus").ok()) else {
            eprintln!("Prometheus is left out: run scripts/setup --drivers");
            return Ok(None);
        };
        let targets = json!([{ "targets": Vec::from_iter(cluster.nodes().iter().map(|node| format!("127.0.0.1:{}", node.http))) }]);
        let config = json!({
            "global": { "scrape_interval": "1s", "evaluation_interval": "1s" },
            "rule_files": [packaged("prometheus/alerts.yml")],
            "scrape_configs": [
                { "job_name": "quorate", "static_configs": targets },
                { "job_name": "quorate-postgres", "metrics_path": "/metrics/postgres", "static_configs": targets },
            ],
        });
        std::fs::write(cluster.directory().join("prometheus.yml"), config.to_string())?;
        let mut command = Command::new(program);
        command.args([
            "--config.file=prometheus.yml",
            "--storage.tsdb.path=prometheus",
            "--web.listen-address=127.0.0.1:0",
        ]);
        let mut server =
            command.current_dir(cluster.directory()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
        let mut log = BufReader::new(server.stderr.take().context("its log")?).lines();
        let port = loop {
            let line = log.next_line().await?.context("Prometheus has ended")?;
            let address =
                line.split_once("msg=\"Listening on\"").and_then(|(_, rest)| rest.split_once("127.0.0.1:"));
            if let Some((_, rest)) = address {
                break rest.split(' ').next().unwrap_or_default().parse()?;
            }
        };
        tokio::spawn(async move { while let Ok(Some(_)) = log.next_line().await {} });
        Ok(Some(Prometheus { port, _server: server }))
    }

    async fn data(&self, request: &str, form: &str) -> anyhow::Result<Value> {
        let answer =
            http(self.port, request, &["Content-Type: application/x-www-form-urlencoded"], form).await?;
        ensure!(answer.status == 200, "{request}: {answer:?}");
        Ok(serde_json::from_str::<Value>(&answer.body)?["data"].take())
    }

    async fn series(&self, query: &str) -> anyhow::Result<usize> {
        let form = String::from_iter(query.bytes().map(|byte| format!("%{byte:02x}")));
        let data =
            self.data("POST /api/v1/query", &format!("query={form}")).await.context(query.to_owned())?;
        Ok(data["result"].as_array().context("a result")?.len())
    }

    pub async fn answers_every_query(&self, cluster: &Cluster) -> anyhow::Result<()> {
        let mut queries = Vec::new();
        for name in ["fleet", "database"] {
            let mut text = std::fs::read_to_string(packaged(&format!("grafana/{name}.json")))?;
            for (variable, value) in
                [("$job", "quorate"), ("$server", "demo"), ("$database", "app"), ("$__rate_interval", "1m")]
            {
                text = text.replace(variable, value);
            }
            let dashboard: Value = serde_json::from_str(&text)?;
            let list = |of: &Value| of.as_array().cloned().unwrap_or_default();
            let targets = list(&dashboard["panels"]).into_iter().flat_map(|panel| list(&panel["targets"]));
            queries.extend(targets.filter_map(|target| target["expr"].as_str().map(str::to_owned)));
            // label_values(selector, label) is Grafana's own.
            queries.extend(list(&dashboard["templating"]["list"]).iter().filter_map(|variable| {
                let (selector, label) = variable["query"]
                    .as_str()?
                    .strip_prefix("label_values(")?
                    .strip_suffix(')')?
                    .rsplit_once(", ")?;
                Some(format!("{}, {label}!=\"\"}}", selector.strip_suffix('}')?))
            }));
        }
        ensure!(queries.len() > 40, "{queries:?}");
        // These come late too: PostgreSQL publishes a backend's counters once a second, and the page is cached.
        queries.extend([
            r#"count(pg_stat_database_tup_inserted{datname="app", role="primary"} > 0) == 1"#.to_owned(),
            "count(pg_up == 1) == 3".to_owned(),
        ]);
        cluster.admin().await?.rows("ALTER DATABASE demo.app SET storage = '1GB'").await?;
        let session = cluster.nodes()[0].app().session().await?;
        session.run("CREATE TABLE scraped (n int)").await?;
        wait::until("data in every panel", HEAL_LIMIT, async || {
            let mut empty = Vec::new();
            for query in &queries {
                session.run("INSERT INTO scraped VALUES (1)").await?;
                empty
                    .extend((self.series(query).await? == 0 && !query.contains(OF_REGIONS)).then_some(query));
            }
            Ok(if empty.is_empty() { Ok(()) } else { Err(empty) })
        })
        .await?;
        ensure!(self.series("quorate_no_such_metric").await? == 0 && self.series("sum(").await.is_err());

        let rules = self.data("GET /api/v1/rules", "").await?["groups"][0]["rules"].take();
        let rules = rules.as_array().context("rules")?;
        ensure!(
            rules.len()
                == std::fs::read_to_string(packaged("prometheus/alerts.yml"))?.matches("alert: ").count()
        );
        for rule in rules {
            // The machine's disk may really be nearly full.
            let is_due = rule["name"].as_str().is_some_and(|name| name.contains("Disk"));
            ensure!(rule["health"] == "ok" && (is_due || rule["state"] != "firing"), "{rule}");
        }
        for node in cluster.nodes() {
            for path in ["/metrics", "/metrics/postgres"] {
                let page = http_get(node.http, path).await?.1;
                for name in page.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()) {
                    ensure!(page.contains(&format!("# HELP {name} ")), "{name} has no help text");
                }
            }
        }
        Ok(())
    }
}
