//! A node's agent: executes orders and reconciles replicas, using the daemon's `FencingState`.
//!
//! The steps of an order follow `quorate_reconfig_agent::agent`. Where another order can interleave, they are
//! separate steps of the model too.

use super::lease;
use super::postgres::{Entry, Instance, Mode, Names, Sender};
use super::state::{Letter, Map, Replica, State, Work, nobody};
use crate::decisions::Quirk;
use crate::property;
use quorate_model::position::{Relation, relate};
use quorate_model::{
    Configuration, Database, Epoch, GateReport, InstanceRole, Lineage, NodeId, ReplicaId, RunState,
};
use quorate_reconfig_agent::agent::fencing::{Duty, FenceEffect, route};
use quorate_reconfig_agent::decide::{Failure, Fenced, OrderKind, Promoted, Reply, What};
use quorate_reconfig_agent::tunnel::Route;
use std::collections::BTreeSet;
use std::sync::Arc;

type Outcome = Result<Reply, Failure>;

/// A generic failure. No decision depends on its text.
pub fn failure() -> Failure {
    Failure::Unreachable(String::new())
}

fn promise(replica: &mut Replica, id: ReplicaId, epoch: Epoch) -> Result<(), Failure> {
    let refused = |promise| Failure::Promised { replica: id, promise };
    match replica.standing.begin_promise(epoch).map_err(refused)? {
        Some(reign) => replica.standing.promised(reign).map_err(refused),
        None => Ok(()),
    }
}

fn arrange(replica: &mut Replica, id: ReplicaId, epoch: Epoch) -> Result<(), Failure> {
    match replica.quirk {
        Quirk::Rearranges => replica.standing.obeys(id, epoch),
        _ => replica.standing.arranges(id, epoch),
    }
}

/// Executes an order up to its first interleaving point. Returns `None` if it is still in progress.
pub fn obey(state: &mut State, letter: Letter, what: What) -> Option<Outcome> {
    let id = letter.replica;
    let is_on = state.replicas.get(&id).is_some_and(|r| state.is_on(r));
    let Some(replica) = state.replica(id).filter(|_| is_on) else { return Some(Err(failure())) };
    let epoch = letter.epoch;
    let outcome = match what {
        What::Fence => fence(replica, id, epoch),
        What::Promote { sync_names, allowed, uuid } => {
            if let Err(failure) = promise(replica, id, epoch) {
                return Some(Err(failure));
            }
            if let Err(failure) = arrange(replica, id, epoch) {
                return Some(Err(failure));
            }
            replica.downstream = None;
            if replica.instance.mode == Mode::Down {
                return Some(Err(failure()));
            }
            replica.instance.set_names(Names::parse(&sync_names));
            replica.work.push(Work::Promoting { letter, allowed, uuid });
            return None;
        }
        What::Attach { primary, node, history } => attach(replica, id, epoch, primary, node, &history),
        What::Barrier { sync_names, allowed, .. } => {
            let refused = barrier(replica, id, letter, &sync_names, allowed).err();
            lease::count(state, id);
            return refused.map(Err);
        }
        What::Open => return Some(open(state, id, epoch)),
        What::Checkpoint => replica.standing.obeys(id, epoch).map(|()| Reply::Done),
        What::PrepareSource => replica.standing.leads(id, epoch).map(|()| Reply::Done),
        What::Retire { .. } => return Some(retire(state, id, epoch)),
    };
    Some(outcome)
}

/// Closes the gate and the tunnels of older terms. The promise must be made first.
fn close_older(replica: &mut Replica, epoch: Epoch) -> FenceEffect {
    let effect = replica.standing.fence(epoch, 0);
    if effect.hold_gate {
        replica.hold();
    }
    if effect.cut {
        replica.cut_upstream();
        replica.downstream = None;
    }
    effect
}

fn fence(replica: &mut Replica, id: ReplicaId, epoch: Epoch) -> Outcome {
    promise(replica, id, epoch)?;
    let effect = close_older(replica, epoch);
    if replica.quirk == Quirk::FencesAgain {
        replica.standing.validated = None;
        replica.cut_upstream();
        replica.downstream = None;
    }
    let runs = matches!(replica.standing.run, RunState::Running | RunState::Divergent);
    // Only a running instance reports its position.
    let position = (runs && replica.instance.mode != Mode::Down).then(|| replica.instance.position());
    Ok(Reply::Fenced(Fenced {
        position,
        role: effect.role,
        lease_left_ms: effect.lease_left.div_ceil(1_000_000),
        note: String::new(),
    }))
}

fn attach(
    replica: &mut Replica,
    id: ReplicaId,
    epoch: Epoch,
    primary: ReplicaId,
    node: NodeId,
    lineage: &[Lineage],
) -> Outcome {
    promise(replica, id, epoch)?;
    if replica.standing.role == InstanceRole::Primary {
        demote(replica, id, epoch)?;
        return Err(failure());
    }
    close_older(replica, epoch);
    attach_checked(replica, id, Route { node, primary, epoch: epoch.reign() }, lineage)?;
    Ok(Reply::Done)
}

fn attach_checked(
    replica: &mut Replica,
    id: ReplicaId,
    route: Route,
    lineage: &[Lineage],
) -> Result<(), Failure> {
    if replica.quirk != Quirk::PromisesByOrder {
        promise(replica, id, route.epoch)?;
    }
    if replica.standing.needs_check(route.epoch) {
        replica.downstream = None;
        if replica.standing.leading.is_none() && replica.standing.obeys(id, route.epoch).is_ok() {
            replica.cut_upstream();
        }
        if replica.instance.mode == Mode::Down {
            return Err(failure());
        }
        let position = replica.instance.position();
        if relate(lineage, &position) == Relation::Divergent && replica.quirk == Quirk::Rewinds {
            replica.discard(1);
        } else if relate(lineage, &position) == Relation::Divergent {
            replica.standing.run = RunState::Divergent;
            return Err(Failure::Divergent { replica: id, lsn: position.lsn, timeline: position.timeline });
        }
    }
    let first = replica.standing.follow(id, route.epoch)?;
    if replica.file.is_some() {
        replica.file = Some(route.clone());
    }
    replica.downstream = Some(route);
    if first {
        replica.gate = GateReport::Closed;
    }
    Ok(())
}

fn open(state: &mut State, id: ReplicaId, epoch: Epoch) -> Outcome {
    let replica = state.replica(id).ok_or_else(failure)?;
    replica.standing.leads(id, epoch)?;
    replica.gate = GateReport::Open(epoch.reign());
    replica.led = Some(epoch.reign());
    lease::count(state, id);
    Ok(Reply::Done)
}

fn barrier(
    replica: &mut Replica,
    id: ReplicaId,
    letter: Letter,
    sync_names: &str,
    allowed: BTreeSet<ReplicaId>,
) -> Result<(), Failure> {
    let epoch = letter.epoch;
    replica.standing.leads(id, epoch)?;
    arrange(replica, id, epoch)?;
    replica.admit(epoch.reign(), allowed);
    replica.work.push(Work::Naming { letter, names: Names::parse(sync_names) });
    Ok(())
}

/// The second step of a barrier: sets the sync names and writes the row. The third waits for its commit.
fn name_and_write(replica: &mut Replica, letter: Letter, names: Names) -> Result<(), Failure> {
    if replica.instance.mode == Mode::Down {
        return Err(failure());
    }
    replica.instance.set_names(names);
    if !replica.is_primary() || replica.instance.epoch() > letter.epoch {
        return Err(failure());
    }
    write_row(replica, letter.epoch);
    // A lone primary does not wait: its sync names allow no acknowledgement.
    let entries = if replica.instance.names.who.is_empty() { 0 } else { replica.instance.log.len() };
    replica.work.push(Work::Passing { letter, entries });
    Ok(())
}

fn write_row(replica: &mut Replica, epoch: Epoch) {
    if replica.instance.epoch() < epoch {
        replica.instance.log.push(Entry::Row(epoch));
    }
}

/// A graceful stop: connected standbys receive all WAL, including the shutdown checkpoint.
fn retire(state: &mut State, id: ReplicaId, epoch: Epoch) -> Outcome {
    let Some(primary) = state.replica(id) else { return Err(failure()) };
    primary.standing.leads(id, epoch)?;
    if !primary.is_primary() {
        return Err(failure());
    }
    primary.gate = GateReport::Held;
    ship_all(state, id);
    let Some(primary) = state.replica(id) else { return Err(failure()) };
    primary.standing.retired = true;
    primary.instance.stop();
    primary.standing.stopped("");
    Ok(Reply::Retired { kept: 0, cut: 0 })
}

fn demote(replica: &mut Replica, id: ReplicaId, epoch: Epoch) -> Result<(), Failure> {
    if replica.standing.demote(id, epoch.reign())? {
        replica.gate = GateReport::Closed;
        replica.lease = None;
        replica.cut_upstream();
        replica.instance.stop();
        replica.standing.stopped("");
    }
    Ok(())
}

/// The standby flushes everything that the primary has, and the acknowledgement reaches the primary's walsender.
pub fn ship(state: &mut State, primary: ReplicaId, standby: ReplicaId) {
    if !state.is_streaming(primary, standby) {
        return;
    }
    let log = state.replicas[&primary].instance.log.clone();
    let flushed = log.len();
    if let Some(s) = state.replica(standby) {
        let have = s.instance.log.len();
        s.instance.log.extend(log.into_iter().skip(have));
        s.grew();
    }
    if let Some(p) = state.replica(primary) {
        let sender = p.instance.senders.entry(standby).or_insert(Sender { flushed, stale: None });
        sender.flushed = flushed;
    }
}

/// Whether an accepted order can take its next step.
pub fn can_finish(replica: &Replica, work: &Work) -> bool {
    match work {
        Work::Promoting { .. } | Work::Leading { .. } | Work::Naming { .. } | Work::Lost { .. } => true,
        Work::Passing { letter, entries } => {
            !replica.is_primary()
                || replica.instance.released() >= *entries
                || replica.standing.leads(letter.replica, letter.epoch).is_err()
        }
    }
}

/// Times out a barrier that the quorum has not acknowledged.
pub fn expire(state: &mut State, id: ReplicaId) -> Option<Letter> {
    let work = &mut state.replica(id)?.work;
    let at = work.iter().position(|w| matches!(w, Work::Passing { .. }))?;
    match work.remove(at) {
        Work::Passing { letter, .. } => Some(letter),
        _ => None,
    }
}

/// Takes the next step of an accepted order. Returns `None` if it is still in progress.
pub fn finish(state: &mut State, work: Work) -> Option<(Letter, Outcome)> {
    let record = state.map.database().cloned();
    Some(match work {
        Work::Naming { letter, names } => {
            let replica = state.replica(letter.replica)?;
            (letter, Err(name_and_write(replica, letter, names).err()?))
        }
        Work::Promoting { letter, allowed, uuid } => {
            let replica = state.replica(letter.replica)?;
            if replica.instance.mode == Mode::Down {
                return Some((letter, Err(failure())));
            }
            let was_primary = replica.standing.role == InstanceRole::Primary;
            replica.instance.promote(letter.replica);
            replica.standing.became_primary(letter.epoch, was_primary);
            replica.work.push(Work::Leading { letter, allowed, uuid, was_primary });
            return None;
        }
        Work::Leading { letter, allowed, uuid, was_primary } => {
            let replica = state.replica(letter.replica)?;
            let outcome = lead(replica, letter, allowed, uuid, was_primary);
            lease::count(state, letter.replica);
            (letter, outcome)
        }
        Work::Passing { letter, entries } => {
            let outcome = pass(state, record.as_ref(), letter, entries);
            (letter, outcome)
        }
        Work::Lost { letter } => (letter, Err(failure())),
    })
}

/// The last step of a promotion: writes the epoch row, and only then admits standbys.
fn lead(
    replica: &mut Replica,
    letter: Letter,
    allowed: BTreeSet<ReplicaId>,
    uuid: uuid::Uuid,
    was_primary: bool,
) -> Outcome {
    if !replica.is_primary() || replica.instance.epoch() > letter.epoch {
        return Err(failure());
    }
    // A fence may have arrived between the check of the promise and this write.
    write_row(replica, letter.epoch);
    let since = replica.standing.lead(letter.replica, letter.epoch, was_primary)?;
    replica.admit(letter.epoch.reign(), allowed);
    Ok(Reply::Promoted(Promoted {
        promoted: !was_primary,
        since,
        timeline: replica.instance.timeline(),
        history: replica.instance.history(),
        rows: replica.instance.rows(),
        lsn: replica.instance.end(),
        uuid,
    }))
}

fn pass(state: &mut State, record: Option<&Database>, letter: Letter, entries: usize) -> Outcome {
    let Some(replica) = state.replicas.get(&letter.replica) else { return Err(failure()) };
    if !replica.is_primary() || replica.instance.released() < entries {
        return Err(failure());
    }
    replica.standing.leads(letter.replica, letter.epoch)?;
    let lsn = replica.instance.end();
    // The record shows the barrier's configuration only while their epochs match.
    if let Some(record) = record.filter(|d| d.epoch == letter.epoch)
        && !holds_row(state, &record.current, letter.epoch)
    {
        state.broken = Some(property::OPEN_AFTER_BARRIER);
    }
    Ok(Reply::Passed { lsn })
}

/// Whether a write quorum holds this term's epoch row (safety:open-after-barrier). A lone primary has no
/// quorum and acknowledges nothing.
pub fn holds_row(state: &State, configuration: &Configuration, epoch: Epoch) -> bool {
    let holds = |id: &ReplicaId| {
        state.replicas.get(id).is_some_and(|r| {
            r.instance.log.iter().any(|e| matches!(e, Entry::Row(row) if row.same_reign(epoch)))
        })
    };
    let voters = configuration.voters.iter().filter(|v| holds(v)).count();
    holds(&configuration.primary) && (configuration.is_lone() || voters >= configuration.k as usize)
}

/// One pass of the reconciler over a running instance.
pub fn keep(state: &mut State, id: ReplicaId, rewinds: bool) {
    let Some(replica) = state.replicas.get(&id) else { return };
    let map = state.map_at(replica.node).clone();
    let Some(database) = map.database() else { return };
    if !database.replicas.contains_key(&id) {
        return discard(state, id, &map);
    }
    lease::count(state, id);
    let duty = state.replicas[&id].standing.duty(id, database);
    if let Duty::Rewind(route) = &duty
        && rewinds
    {
        return rewind(state, id, route);
    }
    let Some(replica) = state.replica(id) else { return };
    match duty {
        Duty::Nothing | Duty::Rewind(_) => {}
        Duty::Admit(allowed) => {
            let reign = database.epoch.reign();
            let known = replica.upstream.as_ref().is_some_and(|a| a.reign == reign && a.allowed == allowed);
            let leads = replica.is_primary() && replica.standing.leads(id, reign).is_ok();
            if leads && !known && arrange(replica, id, database.epoch).is_ok() {
                replica.admit(reign, allowed);
            }
        }
        // A refusal or divergence shows in the replica's next report.
        Duty::Demote => {
            let _ = demote(replica, id, database.epoch);
        }
        Duty::Follow(route) => {
            let _ = attach_checked(replica, id, route, &database.lineage);
        }
    }
}

/// Removes a replica that the map has dropped. A higher id only means that the map is stale.
fn discard(state: &mut State, id: ReplicaId, map: &Map) {
    if id.0 <= map.0.last_id {
        state.replicas.remove(&id);
    }
}

/// pg_rewind: discards WAL that the primary lacks. The real tool also copies some of the primary's WAL; the
/// model copies none, which maximises the time that the replica is below its floor.
fn rewind(state: &mut State, id: ReplicaId, from: &Route) {
    let Some(source) = state.replicas.get(&from.primary).filter(|p| state.is_on(p)) else { return };
    let admits = source.upstream.as_ref().is_some_and(|a| a.reign == from.epoch && a.allowed.contains(&id));
    if !source.is_primary() || !admits {
        return;
    }
    let source = source.instance.log.clone();
    let Some(replica) = state.replica(id) else { return };
    let same = replica.instance.log.iter().zip(&source).take_while(|(own, its)| own == its).count();
    replica.discard(same);
    replica.instance.mode = Mode::Standby;
    replica.standing.started();
}

/// The reconciler starts a stopped instance, always as a standby.
pub fn start(state: &mut State, id: ReplicaId) {
    let Some(replica) = state.replicas.get(&id) else { return };
    let map = state.map_at(replica.node).clone();
    let Some(database) = map.database() else { return };
    if !database.replicas.contains_key(&id) {
        return discard(state, id, &map);
    }
    let switching = matches!(database.phase, quorate_model::Phase::Switching { .. });
    let Some(replica) = state.replica(id) else { return };
    if !replica.standing.may_be_started(database) || replica.standing.retired && switching {
        return;
    }
    replica.standing.retired = false;
    replica.downstream = None;
    replica.instance.mode = Mode::Standby;
    if replica.standing.run == RunState::Divergent {
        replica.standing.started_divergent();
    } else {
        replica.standing.started();
    }
}

/// The postmaster exits; its agent notices at once.
pub fn crash(replica: &mut Replica) {
    replica.instance.stop();
    if replica.standing.ended("") {
        replica.hold();
    }
}

/// The daemon stops gracefully: it holds the gate, then the instance ships its WAL and exits. The same state
/// survives as after a power loss.
pub fn end(state: &mut State, id: ReplicaId) {
    let Some(primary) = state.replica(id) else { return };
    if primary.standing.resign() {
        primary.hold();
    }
    ship_all(state, id);
    if let Some(primary) = state.replica(id) {
        power_off(primary);
    }
}

/// Writes the shutdown checkpoint and ships all WAL to connected standbys.
fn ship_all(state: &mut State, id: ReplicaId) {
    if let Some(primary) = state.replica(id) {
        primary.instance.log.push(Entry::Shutdown);
    }
    let standbys: Vec<ReplicaId> = state.replicas.keys().copied().filter(|s| *s != id).collect();
    for standby in standbys {
        ship(state, id, standby);
    }
}

/// A flush fails: the disk's content is unknown, and the replica is never used again.
pub fn lose(replica: &mut Replica) {
    crash(replica);
    replica.standing.run = RunState::Failed(String::new());
}

/// The node loses power. Data and promise survive. Accepted orders are lost, but their senders still wait.
pub fn power_off(replica: &mut Replica) {
    let mut instance = replica.instance.clone();
    instance.stop();
    // A restarted daemon assumes the longest possible grant, which covers any grant still valid.
    let granted_until = replica.standing.granted_until;
    // The marker file of an unusable replica survives.
    let failed = Some(replica.standing.run.clone()).filter(|run| matches!(run, RunState::Failed(_)));
    *replica = Replica {
        work: replica.work.iter().map(|work| Work::Lost { letter: work.letter() }).collect(),
        led: replica.led,
        floor: replica.floor,
        file: replica.file.clone(),
        quirk: replica.quirk,
        ..Replica::new(replica.node, replica.standing.promise(), instance)
    };
    replica.standing.granted_until = granted_until;
    replica.standing.run = failed.unwrap_or(RunState::Absent);
}

/// A learner that the map has placed is copied from the primary, through the tunnel, and follows it.
pub fn build(state: &mut State, id: ReplicaId) {
    let Some(record) = state.map.database().cloned() else { return };
    let (Some(node), Some(route)) = (record.node_of(id), route(&record)) else { return };
    if record.members().contains(&id) || state.off.contains(&node) {
        return;
    }
    let Some(primary) = state.replicas.get(&route.primary).filter(|p| state.is_on(p)) else { return };
    let admitted =
        primary.upstream.as_ref().is_some_and(|a| a.reign == route.epoch && a.allowed.contains(&id));
    if !primary.is_primary() || !admitted {
        return;
    }
    let copy = Instance::new(Mode::Standby, primary.instance.log.clone(), nobody());
    let quirk = primary.quirk;
    let promise = if quirk == Quirk::PromisesByOrder { Epoch::default() } else { route.epoch };
    let mut replica = Replica { quirk, ..Replica::new(node, promise, copy) };
    replica.standing.started();
    replica.standing.validated = Some(route.epoch);
    state.replicas.insert(id, Arc::new(replica));
}

/// Whether an order can be delivered now. An order to an absent replica can, and fails.
pub fn is_deliverable(state: &State, letter: &Letter) -> bool {
    let Some(replica) = state.replicas.get(&letter.replica).filter(|r| state.is_on(r)) else { return true };
    let changing = replica.work.iter().any(|w| !matches!(w, Work::Passing { .. } | Work::Lost { .. }));
    // Changes of an instance are serialised; a fence does not wait for them.
    !(changing && matches!(letter.kind, OrderKind::Promote | OrderKind::Barrier | OrderKind::Retire))
}
