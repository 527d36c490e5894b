//! `CREATE DATABASE`: records the database and its placement. The coordinator builds the replicas.

use super::{StatementSpec, lookup, objective};
use crate::fleet;
use crate::language::cursor::DatabaseName;
use crate::result::{Column, StatementResult};
use crate::statement::{AdminStatement, OPERATION_COLUMNS, StatementContext};
use quorate_fleet::{NewDatabase, PlacementError, SpecialNeeds, Strictness};
use quorate_model::objective::as_facts;
use quorate_model::postgres::{self, CollationMismatch, TESTED_MAJORS};
use quorate_model::tenants::{IS_NEW, SERVER_DATABASE};
use quorate_model::{Command, Facts, NodeId, PartitionMap, SqlError, TenantCommand, needs};
use std::collections::BTreeSet;
use std::sync::Arc;

pub const SPEC: StatementSpec = StatementSpec {
    words: &["CREATE", "DATABASE"],
    syntax: "CREATE DATABASE s.d [SET (tier = 'basic', name = value, …)] [KEY 'k']",
    help: "creates a database with three replicas in different fault domains, on nodes with room for its objective",
    example: "CREATE DATABASE shop.app KEY 'deploy-42'",
    parse: |cursor| {
        let name = cursor.database()?;
        let objective = if cursor.accept("SET") { objective::values(cursor, true)? } else { Facts::new() };
        Ok(Arc::new(CreateDatabase { name, objective, key: cursor.key()? }))
    },
};

/// The primary and two secondaries.
const COPIES: usize = 3;

#[derive(Debug)]
pub struct CreateDatabase {
    pub name: DatabaseName,
    pub objective: Facts,
    pub key: Option<String>,
}

#[async_trait::async_trait]
impl AdminStatement for CreateDatabase {
    fn columns(&self) -> &'static [Column] {
        OPERATION_COLUMNS
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let map = session.fresh_map().await;
        let (placement, facts) = if lookup::is_repeated(&map, self.key.as_ref()) {
            (Vec::new(), None)
        } else {
            lookup::server(&map, &self.name.server)?;
            self.place(session, &map, &SpecialNeeds::default()).await?
        };
        let facts = if self.objective.is_empty() {
            facts
        } else {
            Some(facts.into_iter().flatten().chain(as_facts(&self.objective)).collect())
        };
        let (server, name) = (self.name.server.clone(), self.name.database.clone());
        let now_ms = session.context.now_ms();
        let mut facts: Facts = facts.unwrap_or_default();
        facts.insert(IS_NEW.to_owned(), "yes".to_owned());
        let command = match name == SERVER_DATABASE {
            true => Command::Tenant(TenantCommand::Create { server, name, placement, now_ms, facts }),
            false => Command::CreateDatabaseWithFacts { server, name, placement, now_ms, facts },
        };
        let what = format!("create database {}", self.name);
        let applied = session.propose_once(&what, self.key.as_ref(), command).await?;
        let map = session.context.map();
        objective::warn_of_gaps(
            session,
            &map,
            &Vec::from_iter(map.database_named(&self.name.server, &self.name.database)),
        )
        .await;
        session.operation_started("CREATE DATABASE", applied).await
    }
}

impl CreateDatabase {
    pub async fn place(
        &self,
        session: &StatementContext,
        map: &PartitionMap,
        special: &SpecialNeeds,
    ) -> Result<(Vec<NodeId>, Option<Facts>), SqlError> {
        let layout = session.layout(map).await;
        let inherited = map.server_named(&self.name.server).map(|server| map.server_objective(server.id));
        let objective = map.layered(inherited.unwrap_or_default(), &self.objective);
        let promised = NewDatabase { copies: COPIES, objective, strictness: Strictness::All };
        // The map has the last word on promises, and refuses with the numbers.
        let unpromised = NewDatabase { strictness: Strictness::DiskOnly, ..promised.clone() };
        let anywhere = layout.place_anywhere(&promised).or_else(|_| layout.place_anywhere(&unpromised));
        let anywhere = anywhere.map_err(|error| self.no_place(error))?;
        // A node has not recorded its majors yet: the primary's node chooses one, and records it later.
        let usable = session.context.usable_nodes();
        let is_unknown = usable.iter().any(|n| map.offered_majors(*n).is_none());
        if is_unknown && special.needs.is_empty() && special.template.is_none() && special.restored.is_none()
        {
            return Ok((anywhere, None));
        }
        let placed = [promised, unpromised].iter().find_map(|new| layout.place_on_tested_major(new, special));
        let unplaced = || self.unmet(map, &usable, special).unwrap_or_else(|| self.no_major(map, &usable));
        let (major, nodes) = placed.ok_or_else(unplaced)?;
        let collations = |node| map.node_collations(node, major).unwrap_or_default().to_owned();
        for &node in &nodes[1..] {
            let (expected, found) = (collations(nodes[0]), collations(node));
            if found != expected {
                let (database, node) = (self.name.to_string(), lookup::node_name(map, node));
                session.warn_of([CollationMismatch { database, expected, node, found }]).await;
            }
        }
        let facts = map.facts_of_database_on(nodes[0], major);
        Ok((nodes, facts))
    }

    fn no_place(&self, PlacementError { found, lacks_disk, why }: PlacementError) -> SqlError {
        let name = &self.name;
        let message = format!(
            "there is no place for {name}: {COPIES} nodes in different fault domains are needed, {found} are usable; {why}"
        );
        match lacks_disk {
            true => SqlError::disk_full(message).hint(fleet::DISK_HINT),
            false => SqlError::no_resources(message)
                .hint("SHOW NODES shows which nodes are alive, their fault domains, and full disks."),
        }
    }

    fn unmet(
        &self,
        map: &PartitionMap,
        usable: &BTreeSet<NodeId>,
        special: &SpecialNeeds,
    ) -> Option<SqlError> {
        let lacks = |node: NodeId, need: &str| {
            map.offered_majors(node).is_some_and(|all| all.iter().all(|major| map.lacks(node, *major, need)))
        };
        let lacking = special
            .needs
            .iter()
            .find_map(|need| Some((need, usable.iter().find(|node| lacks(**node, need))?)));
        if let Some((need, node)) = lacking {
            let (name, need, node) = (&self.name, needs::describe(need), map.name_of(*node));
            return Some(SqlError::wrong_object_type( format!("{name} needs {need}, which node {node} lacks")).hint(
                "Have it installed on all nodes. For most languages LOCALE_PROVIDER icu LOCALE 'de-DE' needs nothing.",
            ));
        }
        special.template.map(|_| {
            SqlError::no_resources(format!("there is no place for {} beside its template", self.name)).hint(
                "The node of the template's primary must take a copy, and each node needs room for one.",
            )
        })
    }

    fn no_major(&self, map: &PartitionMap, usable: &BTreeSet<NodeId>) -> SqlError {
        let offer = |node: &NodeId| {
            let majors = postgres::list(map.offered_majors(*node).unwrap_or_default());
            format!("{}: {majors}", lookup::node_name(map, *node))
        };
        let offers = usable.iter().map(offer).collect::<Vec<_>>().join("; ");
        let (name, (oldest, newest)) = (&self.name, TESTED_MAJORS.into_inner());
        let message =
            format!("{name} needs the same tested PostgreSQL major in {COPIES} fault domains ({offers})");
        SqlError::not_supported( message).hint(format!(
            "Install one of {oldest} to {newest} on enough nodes, adjust pg_bin if it is set, and restart them."
        ))
    }
}
