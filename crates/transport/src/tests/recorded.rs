//! Prefaces, calls and frames, as released.

use crate::message::{Preface, RpcRequest, RpcResponse};
use crate::verify::ENROLMENT_ALPN;
use crate::{Service, StreamKind, write_frame};
use quorate_model::ClusterId;

#[tokio::test]
async fn recorded_connections() {
    let mut frame = Vec::new();
    write_frame(&mut frame, b"body").await.unwrap();
    let mut records = quorate_recorded::records!("connections")
        .fixed("frame", frame)
        .fixed("protocol name of enrolment", ENROLMENT_ALPN)
        .fixed("preface of calls without a cluster", Preface::Rpc(None).encode())
        .fixed("preface of calls", Preface::Rpc(Some(ClusterId(0x0102))).encode())
        .fixed("preface of many streams", Preface::Streams(Some(ClusterId(0x0102))).encode())
        .fixed("preface of one call", Preface::OneCall(Some(ClusterId(0x0102))).encode())
        .fixed("result", RpcResponse::head(0x0102, false))
        .fixed("fault", RpcResponse::head(0x0102, true));
    for kind in StreamKind::ALL {
        records =
            records.fixed(&format!("preface of {kind:?}"), Preface::Stream(kind, "hello".into()).encode());
    }
    for service in Service::ALL {
        records = records.fixed(&format!("call of {service:?}"), RpcRequest::head(0x0102, service));
    }
    records.check();
}
