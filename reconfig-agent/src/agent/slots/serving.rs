//! A primary's answers to its standbys about the anchor.

use super::{AnchorState, StandbyAnchor};
use crate::agent::Agent;
use crate::agent::host::HostError;
use crate::protocol::{AnchorRequest, IncomingAnchor};
use quorate_model::{NodeId, ReplicaId};
use quorate_tasks::spawn_blocking;
use quorate_transport::{Protocol, Replied};
use std::time::Duration;
use tokio::time::Instant;

/// A voter that has not come back after this time no longer keeps the next one from restarting.
const TURN_LIMIT: Duration = Duration::from_secs(30);

impl Agent {
    pub(in crate::agent) async fn answer_standby(
        &self,
        from: NodeId,
        primary: ReplicaId,
        standby: ReplicaId,
        request: AnchorRequest,
    ) -> Result<Replied<AnchorRequest>, HostError> {
        let (map, replica) = (self.map(), self.replica(primary).ok_or("the primary is not here")?);
        let database = map.databases.get(&replica.database).filter(|database| {
            database.node_of(standby) == Some(from) && self.leads(database.id, database.epoch.term())
        });
        let (database, instance) =
            database.zip(replica.instance.real().cloned()).ok_or("it is not that standby's primary")?;
        let state = &replica.logical.state;
        // Until its first round, the state is that of a standby.
        let anchor = Some(state.lock())
            .filter(|state| state.report.is_some() || state.anchor == AnchorState::Absent)
            .map(|state| state.anchor);
        let floor = match anchor.ok_or("the primary restores its slots")? {
            AnchorState::Held(floor) => Some(floor),
            _ => None,
        };
        if !matches!(request, AnchorRequest::Follow { .. }) {
            let standbys = &mut state.lock().standbys;
            let keep_bytes = standbys.get(&standby).map_or(u64::MAX, |known| known.keep_bytes);
            standbys.insert(standby, StandbyAnchor { keep_bytes, ..StandbyAnchor::awaited() });
        }
        Ok(match request.into_incoming() {
            IncomingAnchor::Follow { settled, keep_bytes, reply } => {
                let mut state = state.lock();
                state.turn.take_if(|(turn, _)| *turn == standby);
                let known = StandbyAnchor {
                    hold: settled,
                    is_held: settled.is_some(),
                    keep_bytes,
                    heard: Instant::now(),
                };
                state.standbys.insert(standby, known);
                replica.logical.target_set.send_replace(());
                reply.with(floor)
            }
            IncomingAnchor::List { replayed, reply } => {
                let _resting = replica.logical.moving.lock().await;
                let survey = instance.survey_slots().await?;
                let anchor = survey
                    .anchor
                    .filter(|anchor| anchor.position().is_some())
                    .ok_or("the primary has no anchor")?;
                reply.with(
                    spawn_blocking(move || instance.list_anchor(anchor.restart, replayed, survey.end))
                        .await??,
                )
            }
            IncomingAnchor::Read { file, offset, reply } => {
                reply.with(spawn_blocking(move || instance.read_anchor_file(&file, offset)).await??)
            }
            // Commits must not wait for the restart, unless no other voter comes.
            IncomingAnchor::Turn { is_overdue, reply } if database.current.voters.contains(&standby) => {
                let others = &database.current.voters - &[standby].into();
                let is_covered =
                    others.is_empty() || is_overdue || !others.is_disjoint(&self.followers(database.id));
                let turn = &mut state.lock().turn;
                turn.take_if(|(_, since)| since.elapsed() > TURN_LIMIT);
                reply.with(is_covered && turn.get_or_insert((standby, Instant::now())).0 == standby)
            }
            IncomingAnchor::Turn { reply, .. } => reply.with(true),
        })
    }
}
