//! The commands by which nodes come and go.

use super::names::check_node_name;
use crate::roster::{Applicant, Fingerprint, JoiningNode, MAX_JOINING, MAX_TOKENS, TokenRecord};
use crate::{CommandError, CommandResult, NodeId, NodeRecord, PartitionMap, Roster};

type Applied = Result<CommandResult, CommandError>;

impl Roster {
    /// A token that is used up still lets the machine that used it finish.
    pub fn check_token(
        &self,
        token: &Fingerprint,
        key: &Fingerprint,
        now_ms: u64,
    ) -> Result<(), CommandError> {
        let refused = |why: &str| Err(CommandError::Unsafe(format!("the token {why}")));
        let Some(record) = self.tokens.get(token) else {
            return refused("is not known to the cluster: it is mistyped, expired or revoked");
        };
        if record.expires_ms.is_some_and(|end| end <= now_ms) {
            return refused("has expired");
        }
        if record.uses_left == Some(0) && self.joining_with(key).is_none_or(|node| node.token != *token) {
            return refused("is used up");
        }
        Ok(())
    }
}

impl PartitionMap {
    pub(super) fn register_node(&mut self, mut record: NodeRecord) -> Applied {
        if self.roster.removed.contains(&record.id) {
            return Err(CommandError::Unsafe(format!("node {} was removed from the cluster", record.name)));
        }
        if self.is_leaving(record.id) {
            // Its successor may have taken the name that its file still has.
            record.name = self.name_of(record.id);
        }
        self.check_name_is_free(&record.name, Some(record.id))?;
        self.roster.joining.remove(&record.id);
        self.nodes.insert(record.id, record);
        Ok(CommandResult::Done)
    }

    fn check_name_is_free(&self, name: &str, except: Option<NodeId>) -> Result<(), CommandError> {
        match self.member_or_joining(name) {
            Some(known) if Some(known.id) != except => {
                Err(CommandError::AlreadyExists(format!("node \"{name}\"")))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn create_token(&mut self, token: Fingerprint, record: TokenRecord, now_ms: u64) -> Applied {
        let mut tokens = self.roster.tokens.clone();
        tokens.retain(|_, known| known.expires_ms.is_none_or(|end| end > now_ms));
        if tokens.len() >= MAX_TOKENS {
            return Err(CommandError::LimitReached(format!(
                "a cluster keeps at most {MAX_TOKENS} tokens; drop some first"
            )));
        }
        tokens.insert(token, record);
        self.roster.tokens = tokens;
        Ok(CommandResult::Done)
    }

    pub(super) fn admit_node(&mut self, applicant: Applicant, now_ms: u64) -> Applied {
        let Applicant { mut record, key, token, replaces } = applicant;
        self.roster.check_token(&token, &key, now_ms)?;
        check_node_name(&record.name)?;
        let known = self.roster.joining_with(&key).map(|node| node.record.id);
        // The first attempt has begun the removal already.
        let replaces = replaces.filter(|_| known.is_none());
        self.check_name_is_free(&record.name, known.or(replaces))?;
        if known.is_none() && self.roster.joining.len() >= MAX_JOINING {
            return Err(CommandError::LimitReached(format!(
                "{MAX_JOINING} nodes have joined and not started; start or remove some first"
            )));
        }
        if let Some(old) = replaces {
            self.begin_removal(old)?;
            if let Some(old) = self.nodes.get_mut(&old).filter(|old| old.name == record.name) {
                old.name = format!("{}-old{}", old.name, old.id.0);
            }
        }
        let roster = &mut self.roster;
        let used = self.nodes.keys().chain(roster.joining.keys()).chain(&roster.removed);
        let is_free = record.id.0 >= 1 && used.clone().all(|id| *id != record.id);
        let next = NodeId(used.max().map_or(1, |last| last.0.saturating_add(1)));
        let id = known.unwrap_or(if is_free { record.id } else { next });
        if known.is_none()
            && let Some(left) = roster.tokens.get_mut(&token).and_then(|token| token.uses_left.as_mut())
        {
            *left -= 1;
        }
        record.id = id;
        roster.joining.insert(id, JoiningNode { record, key, token });
        Ok(CommandResult::Node(id))
    }

    pub(super) fn begin_removal(&mut self, node: NodeId) -> Applied {
        // A node that never registered has no replica and no vote.
        if self.roster.joining.remove(&node).is_some() {
            self.roster.removed.insert(node);
            return Ok(CommandResult::Done);
        }
        if !self.nodes.contains_key(&node) {
            return Err(CommandError::NoSuchNode(node.to_string()));
        }
        if self.nodes.keys().all(|other| *other == node || self.is_leaving(*other)) {
            return Err(CommandError::Unsafe(format!("{} is the last node", self.name_of(node))));
        }
        self.roster.leaving.insert(node);
        self.fleet.drains.remove(&node);
        Ok(CommandResult::Done)
    }

    pub(super) fn cancel_removal(&mut self, node: NodeId) -> Applied {
        if self.roster.removed.contains(&node) {
            return Err(CommandError::WrongPhase(format!("{} is shut out for good", self.name_of(node))));
        }
        if !self.roster.leaving.remove(&node) {
            return Err(CommandError::WrongPhase(format!("{} is not being removed", self.name_of(node))));
        }
        Ok(CommandResult::Done)
    }

    pub(super) fn end_removal(&mut self, node: NodeId) -> Applied {
        if !self.is_vacated(node) {
            return Err(CommandError::Unsafe(format!("{node} is not leaving, or still holds replicas")));
        }
        self.roster.leaving.remove(&node);
        self.roster.removed.insert(node);
        self.nodes.remove(&node);
        self.node_facts.remove(&node);
        // An election could not tell a removed node from one that is slow to answer.
        self.tenants.dropped.retain(|_, kept| !kept.has_copy_on(node));
        Ok(CommandResult::Done)
    }

    /// Refuses a node that cannot take a new replica.
    pub(super) fn check_takes_replicas(&self, node: NodeId) -> Result<(), CommandError> {
        if !self.nodes.contains_key(&node) {
            return Err(CommandError::NoSuchNode(node.to_string()));
        }
        if self.is_leaving(node) {
            return Err(CommandError::Unsafe(format!("{} is being removed", self.name_of(node))));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;

    const TOKEN: Fingerprint = [1; 32];

    fn cluster(uses_left: Option<u32>) -> PartitionMap {
        let mut map = PartitionMap::default();
        for id in 1..=3 {
            map.apply(Command::RegisterNode(NodeRecord::sample(NodeId(id)))).unwrap();
        }
        let record = TokenRecord { expires_ms: Some(100), uses_left, created_by: "admin".into() };
        map.apply(Command::CreateToken { token: TOKEN, record, now_ms: 0 }).unwrap();
        map
    }

    fn admit(name: &str, key: u8, replaces: Option<u64>, now_ms: u64) -> Command {
        let id = crate::roster::id_like(name).unwrap_or_default();
        let record = NodeRecord { id, name: name.to_owned(), ..NodeRecord::default() };
        let applicant = Applicant { record, key: [key; 32], token: TOKEN, replaces: replaces.map(NodeId) };
        Command::AdmitNode { applicant: Box::new(applicant), now_ms }
    }

    fn refused(map: &mut PartitionMap, command: Command) -> String {
        let before = map.clone();
        let refusal = map.apply(command).unwrap_err().to_string();
        assert_eq!(*map, before, "{refusal}");
        refusal
    }

    fn create(placement: [u64; 2]) -> Command {
        let placement = placement.map(NodeId).into();
        Command::CreateDatabase { server: "s".into(), name: "d".into(), placement, now_ms: 0 }
    }

    #[test]
    fn a_repeated_admission_gets_the_same_id_and_uses_the_token_once() {
        let mut map = cluster(Some(1));
        assert!(refused(&mut map, admit("n2", 7, None, 0)).contains("already exists"));
        assert!(refused(&mut map, admit("a b", 7, None, 0)).contains("not usable"));
        assert!(refused(&mut map, admit("d", 7, None, 100)).contains("expired"));
        for _ in 0..2 {
            assert_eq!(map.apply(admit("d", 7, None, 0)), Ok(CommandResult::Node(NodeId(4))));
        }
        assert!(refused(&mut map, admit("e", 8, None, 0)).contains("used up"));
        map.apply(Command::DropToken(TOKEN)).unwrap();
        assert!(refused(&mut map, admit("d", 7, None, 0)).contains("not known"));
    }

    #[test]
    fn a_replaced_node_gives_up_its_name_and_its_id_is_never_used_again() {
        let mut map = cluster(None);
        assert!(refused(&mut map, admit("n2", 7, Some(3), 0)).contains("already exists"));
        assert_eq!(map.apply(admit("n3", 7, Some(3), 0)), Ok(CommandResult::Node(NodeId(4))));
        // The old machine comes back with its old file.
        map.apply(Command::RegisterNode(NodeRecord::sample(NodeId(3)))).unwrap();
        assert_eq!((map.name_of(NodeId(3)), map.name_of(NodeId(4))), ("n3-old3".into(), "n3".into()));
        map.apply(Command::EndRemoval(NodeId(3))).unwrap();
        map.apply(Command::BeginRemoval(NodeId(4))).unwrap();
        assert!(refused(&mut map, Command::RegisterNode(NodeRecord::sample(NodeId(3)))).contains("removed"));
        assert_eq!(map.apply(admit("n3", 7, None, 0)), Ok(CommandResult::Node(NodeId(5))));
        assert_eq!(map.apply(admit("n9", 8, None, 0)), Ok(CommandResult::Node(NodeId(9))));
    }

    #[test]
    fn a_leaving_node_gets_no_replica_and_stays_while_it_has_one() {
        let mut map = cluster(None);
        map.apply(Command::CreateServer { name: "s".into(), admin: "a".into(), verifier: "x".into() })
            .unwrap();
        map.apply(Command::BeginRemoval(NodeId(3))).unwrap();
        assert!(refused(&mut map, create([1, 3])).contains("being removed"));
        map.apply(create([1, 2])).unwrap();
        map.apply(Command::BeginRemoval(NodeId(2))).unwrap();
        assert!(refused(&mut map, Command::EndRemoval(NodeId(2))).contains("holds replicas"));
        assert!(refused(&mut map, Command::BeginRemoval(NodeId(1))).contains("last node"));
        map.apply(Command::CancelRemoval(NodeId(3))).unwrap();
        refused(&mut map, Command::EndRemoval(NodeId(3)));
    }
}
