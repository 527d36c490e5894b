//! The answers that are outstanding, in the order in which the server gives them.

use std::collections::VecDeque;

/// A request that a ReadyForQuery will answer, or the end of a COPY that may have to be matched to one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PendingReply {
    /// Query or FunctionCall.
    Simple,
    /// With the number of Parse messages sent before it.
    Sync(u32),
    CopyEnd,
    /// The xid query between requests.
    Call,
    /// The xid query inside a batch, with the number of Parse messages sent before it.
    Statement(u32),
    /// The proxy's own request. The client sees none of its reply.
    Own,
    /// Restores the client's settings. ParameterStatus is forwarded.
    Restore,
    /// A deferred BEGIN.
    Open {
        alone: bool,
    },
}

impl PendingReply {
    /// The client waits for its answer.
    pub fn is_clients(self) -> bool {
        matches!(self, PendingReply::Simple | PendingReply::Sync(_))
    }

    fn is_question(self) -> bool {
        matches!(
            self,
            PendingReply::Call
                | PendingReply::Own
                | PendingReply::Restore
                | PendingReply::Statement(_)
                | PendingReply::Open { .. }
        )
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outstanding {
    waits: VecDeque<PendingReply>,
    /// Counts of the client's and the proxy's entries. Cached, because every reply needs them and there may
    /// be thousands.
    answers: usize,
    questions: usize,
}

impl Outstanding {
    pub fn len(&self) -> usize {
        self.waits.len()
    }

    /// Replies due to the client.
    #[inline]
    pub fn answers(&self) -> usize {
        self.answers
    }

    /// Replies due to the proxy.
    #[inline]
    pub fn questions(&self) -> usize {
        self.questions
    }

    pub fn front(&self) -> Option<PendingReply> {
        self.waits.front().copied()
    }

    pub fn last(&self) -> Option<PendingReply> {
        self.waits.back().copied()
    }

    /// Whether a deferred BEGIN is outstanding.
    pub fn opens(&self) -> bool {
        self.waits.iter().any(|wait| matches!(wait, PendingReply::Open { .. }))
    }

    /// The request that is answered next.
    pub fn next(&self) -> Option<PendingReply> {
        self.waits.iter().copied().find(|wait| *wait != PendingReply::CopyEnd)
    }

    pub fn are_all_clients(&self) -> bool {
        self.answers == self.waits.len()
    }

    pub fn push(&mut self, wait: PendingReply) {
        self.answers += usize::from(wait.is_clients());
        self.questions += usize::from(wait.is_question());
        self.waits.push_back(wait);
    }

    pub fn push_before_last(&mut self, wait: PendingReply) {
        self.push(wait);
        let end = self.waits.len();
        if end > 1 {
            self.waits.swap(end - 1, end - 2);
        }
    }

    fn pop(&mut self) -> Option<PendingReply> {
        let wait = self.waits.pop_front()?;
        self.answers -= usize::from(wait.is_clients());
        self.questions -= usize::from(wait.is_question());
        Some(wait)
    }

    pub fn complete_next(&mut self) {
        while self.pop() == Some(PendingReply::CopyEnd) {}
    }

    /// Removes the client's oldest request and all entries before it.
    #[inline]
    pub fn answered(&mut self) -> Option<PendingReply> {
        loop {
            let wait = self.pop()?;
            if wait.is_clients() {
                return Some(wait);
            }
        }
    }

    pub fn clear(&mut self) {
        self.waits.clear();
        (self.answers, self.questions) = (0, 0);
    }

    /// The server entered COPY FROM STDIN, during which it ignores Sync.
    pub fn copies_in(&mut self) -> CopyIn {
        if self.front() == Some(PendingReply::Simple) {
            if self.waits.get(1) == Some(&PendingReply::CopyEnd) {
                self.waits.remove(1);
                return CopyIn::Ended;
            }
            return CopyIn::Goes;
        }
        while let Some(wait) = self.front() {
            match wait {
                PendingReply::Sync(_) => drop(self.pop()),
                PendingReply::CopyEnd => {
                    self.pop();
                    return CopyIn::Ended;
                }
                PendingReply::Simple
                | PendingReply::Call
                | PendingReply::Own
                | PendingReply::Restore
                | PendingReply::Statement(_)
                | PendingReply::Open { .. } => {
                    return CopyIn::Goes;
                }
            }
        }
        CopyIn::GoesInBatch
    }
}

/// What is known of a COPY that has begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyIn {
    /// Its end was sent already.
    Ended,
    Goes,
    /// Its batch has no Sync yet.
    GoesInBatch,
}
