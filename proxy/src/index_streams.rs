//! Carries requests for a read index from a secondary's node to its primary's.
//!
//! They use streams of the connections for remote sessions. A call would change threads twice on each node, and share its
//! connection with Raft and with fences.

use crate::codec::gate_message::{GateHandshake, understands};
use crate::config::CALL_DEADLINE;
use crate::gate::{Gates, ReadIndex, ReadIndexRequest};
use crate::neighbours::ProxyPeers;
use crate::pipe::stream::Stream;
use parking_lot::Mutex;
use quorate_model::NodeId;
use quorate_transport::{decode, encode, read_frame, write_frame};
use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::thread::ThreadId;
use std::time::Duration;

const MAX_FRAME_BYTES: usize = 1 << 20;
/// Below the asker's deadline, so that one slow database does not make it give up the connections of all.
const ANSWER_LIMIT: Duration = CALL_DEADLINE.saturating_sub(Duration::from_secs(1));
/// For each node and thread. A stream carries one request at a time, for any database.
const MAX_IDLE_STREAMS: usize = 16;

/// The error says why the primary gives no index.
type IndexReply = Result<ReadIndex, String>;

pub struct IndexStreams {
    peers: Arc<dyn ProxyPeers>,
    /// By thread, because each has its own connection.
    idle: Mutex<HashMap<(NodeId, ThreadId), Vec<Stream>>>,
}

impl IndexStreams {
    pub fn new(peers: Arc<dyn ProxyPeers>) -> IndexStreams {
        IndexStreams { peers, idle: Mutex::default() }
    }

    pub async fn ask(&self, node: NodeId, request: &ReadIndexRequest) -> IndexReply {
        tokio::time::timeout(CALL_DEADLINE, self.ask_on_any(node, request)).await.unwrap_or_else(|_| {
            self.peers.give_up_gates(node);
            self.idle.lock().retain(|(other, _), _| *other != node);
            Err("the primary's node does not answer".to_owned())
        })
    }

    async fn ask_on_any(&self, node: NodeId, request: &ReadIndexRequest) -> IndexReply {
        let key = (node, std::thread::current().id());
        loop {
            let idle = self.idle.lock().get_mut(&key).and_then(Vec::pop);
            let is_new = idle.is_none();
            let mut stream = match idle {
                Some(stream) => stream,
                None => Box::pin(self.open(node, request)).await?,
            };
            match exchange(&mut stream, request).await {
                Ok(reply) => {
                    let mut idle = self.idle.lock();
                    let streams = idle.entry(key).or_default();
                    streams.extend((streams.len() < MAX_IDLE_STREAMS).then_some(stream));
                    return reply;
                }
                Err(error) if is_new => return Err(error.to_string()),
                // An idle stream may have broken unnoticed, so the next one is tried.
                Err(_) => {}
            }
        }
    }

    async fn open(&self, node: NodeId, request: &ReadIndexRequest) -> Result<Stream, String> {
        let hello = encode(&GateHandshake {
            database: request.database,
            epoch: request.term,
            user: String::new(),
            name: String::new(),
            parameters: Vec::new(),
            understands: understands::READ_INDEX,
        });
        self.peers.open_gate(node, hello, CALL_DEADLINE).await.map_err(|error| error.to_string())
    }
}

async fn exchange(stream: &mut Stream, request: &ReadIndexRequest) -> io::Result<IndexReply> {
    write_frame(stream, &encode(request)).await?;
    decode(&read_frame(stream, MAX_FRAME_BYTES).await?).map_err(io::Error::other)
}

/// Answers the requests of one stream until it ends.
pub async fn serve(gates: &Gates, mut stream: Stream) {
    while let Ok(frame) = read_frame(&mut stream, MAX_FRAME_BYTES).await
        && let Ok(request) = decode::<ReadIndexRequest>(&frame)
    {
        let reply: IndexReply = match gates.find(request.database) {
            Some(gate) => tokio::time::timeout(ANSWER_LIMIT, gate.read_index(&request))
                .await
                .unwrap_or_else(|_| Err("the primary does not answer".to_owned())),
            None => Err("there is no replica of this database here".to_owned()),
        };
        if write_frame(&mut stream, &encode(&reply)).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_messages() {
        quorate_recorded::records!("read-index")
            .postcard::<ReadIndexRequest>("request")
            .postcard::<IndexReply>("reply")
            .fixed("handshake bit", understands::READ_INDEX.to_be_bytes())
            .fixed("handshake bit of a session", understands::SECONDARY.to_be_bytes())
            .check();
    }
}
