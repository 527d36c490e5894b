use super::*;
use serde::{Deserialize, Serialize};

crate::requests! {
    #[derive(Serialize, Deserialize)]
    enum StoreRequest -> StoreResponse, handled as IncomingStore {
        Get(key: u8) as GetValue -> String => Value,
        Put { key: u8 } as PutValue -> bool => { true = Done, false = Full },
    }
}

#[derive(Serialize, Deserialize)]
enum StoreResponse {
    Value(String),
    Done,
    Full,
}

impl PeerProtocol for StoreRequest {
    const SERVICE: Service = Service::Audit;
}

crate::requests! {
    #[derive(Serialize, Deserialize)]
    enum CounterRequest -> BareReply, handled as IncomingCounter {
        Reset as ResetCounter -> (),
        Read as ReadCounter -> u8,
    }
}

impl PeerProtocol for CounterRequest {
    const SERVICE: Service = Service::Throttle;
}

struct Store;

#[async_trait::async_trait]
impl RequestHandler for Store {
    type Protocol = StoreRequest;

    async fn handle(&self, from: NodeId, request: StoreRequest) -> Result<Replied<StoreRequest>, RpcError> {
        Ok(match request.into_incoming() {
            IncomingStore::Get { key, reply } => reply.with(format!("{key} for {from}")),
            IncomingStore::Put { key, reply } => reply.with(key < 10),
        })
    }
}

#[tokio::test]
async fn typed_calls_have_the_bytes_of_their_enums() {
    let (one, two, _dir) = pair().await;
    two.peers.serve_requests(Store);
    assert_eq!(one.peers.ask(N2, GetValue(7), LONG).await.unwrap(), "7 for n1");
    assert_eq!(one.peers.ask(N2, PutValue { key: 10 }, LONG).await, Ok(false));
    let untyped = one.peers.call(N2, Service::Audit, Bytes::from_static(&[1, 10]), LONG).await;
    assert_eq!(untyped, Ok(encode(&StoreResponse::Full)));
    let replies = one.peers.ask_all([N2, N1], PutValue { key: 1 }, LONG).await;
    assert!(matches!(replies[..], [(N2, Ok(true)), (N1, Err(CallError::Refused(_)))]), "{replies:?}");
}

#[test]
fn a_bare_reply_has_no_envelope() {
    assert_eq!(ReadCounter.into_message().encode_message(), [1][..]);
    assert_eq!(CounterRequest::encode_response(ReadCounter::write_reply(7)), [7][..]);
    assert!(CounterRequest::encode_response(ResetCounter::write_reply(())).is_empty());
}

#[test]
fn the_reply_to_another_request_is_an_error() {
    assert!(GetValue::read_reply(PutValue::write_reply(true)).is_err());
    assert!(ReadCounter::read_reply(ResetCounter::write_reply(())).is_err());
}
