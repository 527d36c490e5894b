//! The order of repairs for a replica that runs but does not work: reconnect, restart, rebuild in place.
//!
//! The order is the same in every phase. A fault only says which steps could cure it, and a step that has failed twice
//! gives way to the next. The replica's node takes the first two steps. It only asks for a rebuild, because the
//! coordinator alone knows whether the data can be spared. The coordinator also rewinds, which helps only divergent WAL.

use super::replay::ReplayFault;
use quorate_model::{NodeFault, NodeId, NodeVerdicts, RunState};
use quorate_tasks::Backoff;
use std::collections::BTreeMap;
use std::time::Duration;

/// A step is tried this often before the next one.
pub const ATTEMPTS: u32 = 2;
const STEP_WAIT: Duration = Duration::from_secs(5);
const ELECTION_WAIT: Duration = Duration::from_secs(2);
/// Overload looks like most faults. A real one must still be repaired in the end, so the waits only grow.
const OVERLOAD_FACTOR: u32 = 10;
/// A longer gap between observations counts as this long, because a suspended daemon has observed nothing.
const LONGEST_GAP: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReplicaFault {
    NoStream,
    NoFlush,
    NoReplay,
    NoSessions,
    NoAnswer,
}

impl ReplicaFault {
    /// A pause is not a defect, and is simply ended.
    pub fn of_replay(fault: ReplayFault) -> Option<ReplicaFault> {
        match fault {
            ReplayFault::Paused => None,
            ReplayFault::NoStream => Some(Self::NoStream),
            ReplayFault::ReceiverHangs => Some(Self::NoFlush),
            ReplayFault::Stalled => Some(Self::NoReplay),
        }
    }

    pub fn describe(self) -> &'static str {
        match self {
            Self::NoStream => ReplayFault::NoStream.describe(),
            Self::NoFlush => ReplayFault::ReceiverHangs.describe(),
            Self::NoReplay => ReplayFault::Stalled.describe(),
            Self::NoSessions => "it takes no new sessions",
            Self::NoAnswer => "it does not answer",
        }
    }

    /// Writes the reason of an impaired replica that knows more about its fault.
    pub fn encode(self, detail: &str) -> String {
        format!("{}: {detail}", self.describe())
    }

    /// Reads the fault of an impaired replica. The released format has only a text for it, so these texts are frozen.
    pub fn decode(run: &RunState) -> Option<ReplicaFault> {
        let RunState::Impaired(reason) = run else { return None };
        let reported = [Self::NoStream, Self::NoFlush, Self::NoReplay, Self::NoSessions];
        reported.into_iter().find(|fault| reason.starts_with(fault.describe()))
    }

    fn restart_wait(self) -> Duration {
        Duration::from_secs(match self {
            Self::NoSessions | Self::NoAnswer => 10,
            Self::NoFlush => 20,
            // One record may take long to arrive or to replay.
            Self::NoStream | Self::NoReplay => 60,
        })
    }

    /// A repair has worked if the fault stays away for this long.
    fn cured_after(self) -> Duration {
        // After a restart, replay needs time to reach the same record again.
        Duration::from_secs(if self == Self::NoReplay { 1_800 } else { 30 })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairStep {
    Reconnect,
    Restart,
    Rebuild,
}

/// What a replica's node knows besides the fault.
#[derive(Clone, Copy, Debug, Default)]
pub struct RepairContext {
    /// The replica follows a primary in this region.
    pub has_tunnel: bool,
    /// The replica counts in a configuration in force.
    pub is_member: bool,
    /// Other replicas have confirmed the primary's last change of voters, and the link to the primary works.
    pub has_sound_source: bool,
    /// The replica was the primary, and an election is under way.
    pub is_awaited: bool,
    /// The replica's disk is full or its major is missing.
    pub cannot_start: bool,
    pub is_overloaded: bool,
    pub patience: Duration,
}

#[derive(Clone, Copy, Debug, Default)]
struct Attempts {
    reconnects: u32,
    restarts: u32,
    /// A rebuild was asked for since the last restart.
    has_asked: bool,
    /// The replica has run without a fault for this long.
    sound_for: Duration,
}

/// Returns the next step, and how long the fault must have lasted since the last one.
fn next_repair(
    fault: ReplicaFault,
    tried: Attempts,
    context: &RepairContext,
) -> Option<(RepairStep, Duration)> {
    use ReplicaFault::*;
    let may_reconnect = context.has_tunnel && matches!(fault, NoStream | NoFlush);
    let may_restart = match fault {
        NoAnswer => true,
        _ if context.cannot_start => false,
        NoStream => context.has_sound_source,
        // A member still acknowledges commits, which it could not do after a restart that fails.
        NoSessions => !context.is_member,
        NoFlush | NoReplay => true,
    };
    // A base backup would need the same tunnel as the stream.
    let may_rebuild =
        fault != NoStream && !context.cannot_start && !context.is_overloaded && !context.is_awaited;
    let doubled = |first: Duration, times: u32| Backoff::new(first, 32 * first).delay_after(times + 1);
    let (step, wait) = if may_reconnect && (tried.reconnects < ATTEMPTS || !may_restart) {
        (RepairStep::Reconnect, doubled(STEP_WAIT, tried.reconnects))
    } else if may_rebuild && tried.restarts >= ATTEMPTS && !tried.has_asked {
        (RepairStep::Rebuild, STEP_WAIT)
    } else if may_restart {
        // Restarts go on for as long as the coordinator cannot spare the data.
        let is_urgent = context.is_awaited && fault == NoAnswer;
        let first = if is_urgent { ELECTION_WAIT } else { fault.restart_wait() };
        (RepairStep::Restart, doubled(first, tried.restarts))
    } else {
        return None;
    };
    let factor = if context.is_overloaded { OVERLOAD_FACTOR } else { 1 };
    Some((step, wait * factor + context.patience))
}

/// Whether two nodes reach each other.
pub fn is_path_sound(verdicts: &NodeVerdicts, one: NodeId, other: NodeId) -> bool {
    let ends = [one, other];
    let is_broken =
        verdicts.broken_links.iter().any(|link| ends.contains(&link.from) && ends.contains(&link.to));
    let is_unreachable = |node: &NodeId| match verdicts.fault(*node) {
        Some(NodeFault::Inbound(_) | NodeFault::Outbound(_)) => true,
        Some(NodeFault::Cut { peer }) => ends.contains(&peer),
        _ => false,
    };
    !is_broken && !ends.iter().any(is_unreachable)
}

/// One replica's present fault, and what has been tried against each fault.
#[derive(Debug, Default)]
pub struct RepairHistory {
    /// The duration counts from the last step.
    fault: Option<(ReplicaFault, Duration)>,
    tried: BTreeMap<ReplicaFault, Attempts>,
}

impl RepairHistory {
    /// Takes an observation of the running instance, `gap` after the last one.
    pub fn observe(&mut self, fault: Option<ReplicaFault>, gap: Duration) {
        let before = self.fault.take();
        if let Some(fault) = fault {
            let same = before.filter(|(known, _)| *known == fault);
            let lasted = same.map_or(Duration::ZERO, |(_, lasted)| lasted + gap.min(LONGEST_GAP));
            self.fault = Some((fault, lasted));
        }
        self.tried.retain(|known, tried| {
            if before.is_none() {
                tried.sound_for += gap;
            }
            let is_cured = tried.sound_for >= known.cured_after();
            if fault == Some(*known) {
                tried.sound_for = Duration::ZERO;
            }
            !is_cured
        });
    }

    /// The instance does not run.
    pub fn interrupt(&mut self) {
        self.fault = None;
    }

    pub fn has_fault(&self) -> bool {
        self.fault.is_some()
    }

    pub fn due(&self, context: &RepairContext) -> Option<RepairStep> {
        let (fault, lasted) = self.fault?;
        let (step, wait) = next_repair(fault, self.attempts(fault), context)?;
        (lasted >= wait).then_some(step)
    }

    pub fn record(&mut self, step: RepairStep) {
        let Some((fault, lasted)) = &mut self.fault else { return };
        *lasted = Duration::ZERO;
        let tried = self.tried.entry(*fault).or_default();
        tried.reconnects += u32::from(step == RepairStep::Reconnect);
        tried.restarts += u32::from(step == RepairStep::Restart);
        tried.has_asked = step == RepairStep::Rebuild;
    }

    /// A start that keeps refusing sessions never ends, so no second restart can follow it.
    pub fn needs_rebuild(&self, start_refuses_sessions: bool) -> bool {
        let has_asked = self.fault.is_some_and(|(fault, _)| self.attempts(fault).has_asked);
        has_asked || start_refuses_sessions && self.attempts(ReplicaFault::NoSessions).restarts > 0
    }

    fn attempts(&self, fault: ReplicaFault) -> Attempts {
        self.tried.get(&fault).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::RepairStep::*;
    use super::ReplicaFault::*;
    use super::*;
    use quorate_model::{BrokenLink, LinkFault};

    const SECOND: Duration = Duration::from_secs(1);

    fn learner() -> RepairContext {
        RepairContext { has_tunnel: true, has_sound_source: true, ..RepairContext::default() }
    }

    /// Returns the steps up to this second, each with its time.
    fn run(
        history: &mut RepairHistory,
        fault: ReplicaFault,
        context: RepairContext,
        until: u32,
    ) -> Vec<(u32, RepairStep)> {
        let mut steps = Vec::new();
        for second in 0..=until {
            history.observe(Some(fault), SECOND);
            if let Some(step) = history.due(&context) {
                history.record(step);
                steps.push((second, step));
            }
        }
        steps
    }

    fn course(fault: ReplicaFault, context: RepairContext, until: u32) -> Vec<(u32, RepairStep)> {
        run(&mut RepairHistory::default(), fault, context, until)
    }

    fn takes(step: RepairStep, fault: ReplicaFault, context: RepairContext) -> bool {
        course(fault, context, 3_600).iter().any(|(_, taken)| *taken == step)
    }

    #[test]
    fn the_reported_reasons_are_frozen() {
        let refusal = "it takes no new sessions: no file";
        assert_eq!(NoSessions.encode("no file"), refusal);
        for (reason, fault) in [
            ("no log arrives from the primary", Some(NoStream)),
            ("its walreceiver hangs", Some(NoFlush)),
            ("its replay does not advance", Some(NoReplay)),
            (refusal, Some(NoSessions)),
            ("its replay is paused", None),
        ] {
            assert_eq!(ReplicaFault::decode(&RunState::Impaired(reason.to_owned())), fault);
            assert_eq!(ReplicaFault::decode(&RunState::Stopped(reason.to_owned())), None);
        }
    }

    #[test]
    fn a_step_that_fails_twice_gives_way_to_the_next() {
        let expected =
            [(5, Reconnect), (15, Reconnect), (35, Restart), (75, Restart), (80, Rebuild), (160, Restart)];
        assert_eq!(course(NoFlush, learner(), 160), expected);
        for fault in [NoSessions, NoAnswer] {
            assert_eq!(course(fault, learner(), 60), [(10, Restart), (30, Restart), (35, Rebuild)]);
        }
    }

    #[test]
    fn a_standby_is_not_restarted_for_its_primary_or_its_link() {
        let cut_off = RepairContext { has_sound_source: false, ..learner() };
        assert!(takes(Reconnect, NoStream, cut_off) && !takes(Restart, NoStream, cut_off));
        assert!(takes(Restart, NoStream, learner()) && !takes(Rebuild, NoStream, learner()));
        let link = BrokenLink { from: NodeId(1), to: NodeId(2), fault: LinkFault::LargePackets };
        let verdicts = NodeVerdicts { broken_links: vec![link], ..NodeVerdicts::new() };
        assert!(!is_path_sound(&verdicts, NodeId(2), NodeId(1)));
        assert!(is_path_sound(&verdicts, NodeId(3), NodeId(1)));
    }

    #[test]
    fn no_step_makes_things_worse() {
        let full = RepairContext { cannot_start: true, ..learner() };
        let overloaded = RepairContext { is_overloaded: true, ..learner() };
        for fault in [NoStream, NoFlush, NoReplay, NoSessions, NoAnswer] {
            assert!(!takes(Rebuild, fault, full) && !takes(Rebuild, fault, overloaded));
            assert_eq!(takes(Restart, fault, full), fault == NoAnswer);
        }
        assert_eq!(course(NoAnswer, overloaded, 100), [(100, Restart)]);
        assert!(!takes(Restart, NoSessions, RepairContext { is_member: true, ..learner() }));
    }

    #[test]
    fn an_election_shortens_the_wait_for_a_hung_primary() {
        let awaited = RepairContext { is_awaited: true, is_member: true, ..RepairContext::default() };
        assert_eq!(course(NoAnswer, awaited, 5), [(2, Restart)]);
        assert_eq!(course(NoAnswer, RepairContext { patience: 3 * SECOND, ..awaited }, 5), [(5, Restart)]);
    }

    #[test]
    fn a_recovery_withdraws_the_request_and_in_time_clears_the_history() {
        let mut history = RepairHistory::default();
        assert!(!history.needs_rebuild(true));
        run(&mut history, NoSessions, learner(), 35);
        assert!(history.needs_rebuild(false));
        history.observe(None, SECOND);
        assert!(!history.needs_rebuild(false) && history.needs_rebuild(true));
        history.observe(None, 30 * SECOND);
        assert_eq!(run(&mut history, NoSessions, learner(), 10), [(10, Restart)]);
    }

    #[test]
    fn a_suspended_daemon_has_observed_nothing() {
        let mut history = RepairHistory::default();
        history.observe(Some(NoAnswer), SECOND);
        history.observe(Some(NoAnswer), 60 * SECOND);
        assert_eq!(history.due(&learner()), None);
    }
}
