//! What the map promises: the objective in force for each database, and their sums on each node beside what it has.

use crate::facts::FactKey;
use crate::objective::{FACT_PREFIX, TIER, built_in};
use crate::settings::BUDGET_STORAGE;
use crate::{Database, Facts, NodeId, Objective, PartitionMap, ServerId, Term, Unit};
use std::collections::BTreeMap;

/// Facts of a node: thousandths of processors, and bytes of memory and of the replicas' disk.
pub const CORES_FACT: FactKey<u64> = FactKey::for_node("machine.millicores");
pub const MEMORY_FACT: FactKey<u64> = FactKey::for_node("machine.memory_bytes");
pub const DISK_FACT: FactKey<u64> = FactKey::for_node("machine.disk_bytes");

/// A secondary only replays, and is charged this part of its primary's processors.
const SECONDARY_DIVISOR: u64 = 4;

/// What the replicas on one node are promised.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Promised {
    pub millicores: u64,
    pub storage_bytes: u64,
    pub memory_bytes: u64,
    /// That of the database with the most.
    pub session_memory_bytes: u64,
}

impl Promised {
    pub fn plus(self, objective: &Objective, is_primary: bool) -> Promised {
        let of = |term| objective.get(term).unwrap_or(0);
        Promised {
            millicores: self.millicores + of(Term::Cpu) / if is_primary { 1 } else { SECONDARY_DIVISOR },
            storage_bytes: self.storage_bytes.saturating_add(of(Term::Storage)),
            memory_bytes: self.memory_bytes.saturating_add(of(Term::Memory)),
            session_memory_bytes: self.session_memory_bytes.max(of(Term::SessionMemory)),
        }
    }
}

impl PartitionMap {
    pub fn tier(&self, name: &str) -> Option<Objective> {
        built_in(name).or_else(|| Some(Objective::default().under(self.objectives.tiers.get(name)?)))
    }

    /// Takes a tier that does not exist here out of the facts for a new database, and returns its name.
    pub fn remove_missing_tier(&self, facts: &mut Facts) -> Option<String> {
        let name = format!("{FACT_PREFIX}{TIER}");
        facts.get(&name).filter(|tier| self.tier(tier).is_none())?;
        facts.remove(&name)
    }

    /// What the server's databases inherit.
    pub fn server_objective(&self, server: ServerId) -> Objective {
        self.objectives
            .servers
            .get(&server)
            .map(|own| self.layered(Objective::default(), own))
            .unwrap_or_default()
    }

    /// What the server's databases may use together.
    pub fn budget(&self, server: ServerId) -> Objective {
        let Some(stored) = self.objectives.servers.get(&server) else { return Objective::default() };
        let value = |term: Term| {
            let default = || (term == Term::TempFiles).then(|| stored.get(BUDGET_STORAGE.name)).flatten();
            Some((term, stored.get(term.budget_setting()?.name).or_else(default)?.parse().ok()?))
        };
        let values = Term::ALL.into_iter().filter_map(value);
        values.fold(Objective::default(), |budget, (term, value)| budget.with(term, value))
    }

    /// The objective in force.
    pub fn objective(&self, database: &Database) -> Objective {
        self.layered(self.server_objective(database.server), &self.own_objective(database))
    }

    /// What was set on the database itself.
    pub fn own_objective(&self, database: &Database) -> Facts {
        let facts = self.database_facts.get(&database.id).into_iter().flatten();
        facts
            .filter_map(|(name, value)| Some((name.strip_prefix(FACT_PREFIX)?.to_owned(), value.clone())))
            .collect()
    }

    /// `own` on top of `inherited`, or of its tier if it names one.
    pub fn layered(&self, inherited: Objective, own: &Facts) -> Objective {
        own.get(TIER).and_then(|tier| self.tier(tier)).unwrap_or(inherited).under(own)
    }

    pub fn promised(&self) -> BTreeMap<NodeId, Promised> {
        let mut all: BTreeMap<NodeId, Promised> = BTreeMap::new();
        for database in self.databases.values().filter(|database| !database.is_dropping()) {
            let objective = self.objective(database);
            for (id, replica) in &database.replicas {
                let promised = all.entry(replica.node).or_default();
                *promised = promised.plus(&objective, *id == database.current.primary);
            }
        }
        all
    }

    /// One node's entry of [`PartitionMap::promised`].
    pub fn promised_on(&self, node: NodeId) -> Promised {
        let mut promised = Promised::default();
        for database in self.databases.on_node(node).filter(|database| !database.is_dropping()) {
            let objective = self.objective(database);
            for (id, _) in database.replicas.iter().filter(|(_, replica)| replica.node == node) {
                promised = promised.plus(&objective, *id == database.current.primary);
            }
        }
        promised
    }

    /// Why `node` cannot go from promising `before` to `after`. What does not grow is never refused, so an overbooked
    /// node can be relieved step by step.
    pub fn shortfall(&self, node: NodeId, before: Promised, after: Promised) -> Option<String> {
        let rules = [
            (Term::Cpu, CORES_FACT, 80, "processors", before.millicores, after.millicores),
            (Term::Storage, DISK_FACT, 80, "of disk", before.storage_bytes, after.storage_bytes),
            (Term::Memory, MEMORY_FACT, 90, "of memory", before.memory_bytes, after.memory_bytes),
            (
                Term::SessionMemory,
                MEMORY_FACT,
                50,
                "of memory",
                before.session_memory_bytes,
                after.session_memory_bytes,
            ),
        ];
        rules.into_iter().find_map(|(term, fact, percent, what, before, after)| {
            let has = self.node_value(node, &fact)?;
            let most = (u128::from(has) * percent / 100) as u64;
            let show = |value| Unit::show(term.unit(), value);
            (after > before && after > most).then(|| {
                format!(
                    "{} cannot promise {} = {} in all: its limit is {} ({percent} % of {} {what}), and it promises {} now",
                    self.name_of(node),
                    term.name(),
                    show(after),
                    show(most),
                    show(has),
                    show(before),
                )
            })
        })
    }
}
