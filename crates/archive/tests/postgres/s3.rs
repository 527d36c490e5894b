//! An S3 server on the loopback address, which misbehaves on request.

#![allow(dead_code, reason = "the cluster tests share this file, and use other parts of it")]

use hyper::body::Incoming;
use hyper::{Method, Request, Response};
use parking_lot::Mutex;
use s3s::auth::SimpleAuth;
use s3s::service::{S3Service, S3ServiceBuilder};
use std::path::PathBuf;
use std::sync::Arc;
use tempfile::TempDir;
use tokio::net::TcpListener;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreFault {
    Unavailable,
    /// It confirms a put and drops it.
    Lies,
    /// It stores a put, and the answer is an error.
    LosesAnswers,
    /// It keeps an empty object.
    Cuts,
    /// Another put of the same content comes right after, and wins.
    Races,
    Hangs,
    /// It answers each request after a second.
    Slow,
    RefusesConditions,
    RefusesListings,
    /// As a bucket with Object Lock does.
    DemandsChecksums,
    HasColdPacks,
    RefusesPacks,
    /// It refuses the puts whose path contains this.
    RefusesPuts(&'static str),
}

struct Behaviour {
    root: PathBuf,
    service: S3Service,
    fault: Option<StoreFault>,
    faulty_answers: usize,
    requests: Vec<(Method, String, hyper::HeaderMap)>,
}

pub struct S3Server {
    home: TempDir,
    port: u16,
    behaviour: Arc<Mutex<Behaviour>>,
}

fn service(home: &TempDir, secret: &str) -> S3Service {
    let mut builder = S3ServiceBuilder::new(s3s_fs::FileSystem::new(home.path().join("root")).unwrap());
    builder.set_auth(SimpleAuth::from_single("the-id", secret));
    builder.build()
}

impl S3Server {
    pub async fn start() -> S3Server {
        let (home, listener) =
            (tempfile::tempdir().unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap());
        std::fs::create_dir_all(home.path().join("root/bucket")).unwrap();
        let behaviour = Arc::new(Mutex::new(Behaviour {
            root: home.path().join("root"),
            service: service(&home, "first-secret"),
            fault: None,
            faulty_answers: 0,
            requests: Vec::new(),
        }));
        let server =
            S3Server { home, port: listener.local_addr().unwrap().port(), behaviour: behaviour.clone() };
        server.give_client("first-secret");
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                socket.set_nodelay(true).unwrap();
                let behaviour = behaviour.clone();
                let service = hyper::service::service_fn(move |request| answer(behaviour.clone(), request));
                tokio::spawn(
                    hyper::server::conn::http1::Builder::new()
                        .serve_connection(hyper_util::rt::TokioIo::new(socket), service),
                );
            }
        });
        server
    }

    fn credentials(&self) -> PathBuf {
        self.home.path().join("credentials")
    }

    pub fn address(&self) -> String {
        format!(
            "s3://bucket/eu/backups?endpoint=http://127.0.0.1:{}&credentials={}",
            self.port,
            self.credentials().display()
        )
    }

    /// Where the objects of [`S3Server::address`] lie.
    pub fn files(&self) -> PathBuf {
        self.home.path().join("root/bucket/eu/backups")
    }

    pub fn give_client(&self, secret: &str) {
        std::fs::write(
            self.credentials(),
            format!("AWS_ACCESS_KEY_ID=the-id\nAWS_SECRET_ACCESS_KEY={secret}\n"),
        )
        .unwrap();
    }

    pub fn demand(&self, secret: &str) {
        self.behaviour.lock().service = service(&self.home, secret);
    }

    pub fn inject(&self, fault: StoreFault) {
        self.behaviour.lock().fault = Some(fault);
    }

    pub fn faulty_answers(&self) -> usize {
        self.behaviour.lock().faulty_answers
    }

    /// Those since the last call, with their paths.
    pub fn take_requests(&self) -> Vec<(Method, String, hyper::HeaderMap)> {
        std::mem::take(&mut self.behaviour.lock().requests)
    }

    pub fn heal(&self) {
        let mut behaviour = self.behaviour.lock();
        assert!(std::mem::take(&mut behaviour.faulty_answers) > 0, "{:?} met no request", behaviour.fault);
        behaviour.fault = None;
    }
}

async fn answer(
    behaviour: Arc<Mutex<Behaviour>>,
    request: Request<Incoming>,
) -> Result<s3s::HttpResponse, s3s::HttpError> {
    let (service, fault) = {
        let mut behaviour = behaviour.lock();
        let fault = behaviour.fault.filter(|fault| match fault {
            StoreFault::Unavailable | StoreFault::Hangs | StoreFault::Slow => true,
            StoreFault::Lies | StoreFault::LosesAnswers | StoreFault::Cuts | StoreFault::Races => {
                request.method() == Method::PUT
            }
            StoreFault::RefusesConditions => request.headers().contains_key("if-none-match"),
            StoreFault::RefusesListings => {
                request.uri().query().is_some_and(|query| query.contains("list-type"))
            }
            StoreFault::DemandsChecksums => {
                request.method() == Method::PUT && !request.headers().contains_key("x-amz-checksum-sha256")
            }
            StoreFault::HasColdPacks => {
                request.method() == Method::GET && request.uri().path().contains("/pack/")
            }
            StoreFault::RefusesPuts(part) => {
                request.method() == Method::PUT && request.uri().path().contains(part)
            }
            StoreFault::RefusesPacks => {
                request.method() == Method::PUT && request.uri().path().contains("/pack/")
            }
        });
        behaviour.requests.push((
            request.method().clone(),
            request.uri().path().to_owned(),
            request.headers().clone(),
        ));
        behaviour.faulty_answers += usize::from(fault.is_some());
        (behaviour.service.clone(), fault)
    };
    let file = behaviour.lock().root.join(&request.uri().path()[1..]);
    let served = service.call(request.map(s3s::Body::from));
    let status = match fault {
        None => return served.await,
        Some(StoreFault::Unavailable | StoreFault::RefusesPacks | StoreFault::RefusesPuts(_)) => 503,
        Some(StoreFault::RefusesListings) => return Ok(refusal(403, "AccessDenied")),
        Some(StoreFault::DemandsChecksums) => return Ok(refusal(400, "InvalidRequest")),
        Some(StoreFault::HasColdPacks) => return Ok(refusal(403, "InvalidObjectState")),
        Some(StoreFault::Lies) => 200,
        Some(StoreFault::LosesAnswers) => served.await.map(|_| 500)?,
        Some(StoreFault::Cuts) => return served.await.inspect(|_| std::fs::write(file, "").unwrap()),
        Some(StoreFault::Races) => return served.await.inspect(|_| pack_differently(&file)),
        Some(StoreFault::Hangs) => std::future::pending().await,
        Some(StoreFault::Slow) => {
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            return served.await;
        }
        Some(StoreFault::RefusesConditions) => 501,
    };
    Ok(Response::builder().status(status).header("etag", "\"0\"").body(s3s::Body::empty()).unwrap())
}

fn refusal(status: u16, code: &str) -> s3s::HttpResponse {
    Response::builder()
        .status(status)
        .body(s3s::Body::from(format!("<Error><Code>{code}</Code></Error>")))
        .unwrap()
}

/// Appends a frame that zstd skips.
fn pack_differently(file: &std::path::Path) {
    let stored = std::fs::read(file).unwrap();
    if !stored.is_empty() {
        std::fs::write(file, [&stored[..], &[0x50, 0x2A, 0x4D, 0x18, 0, 0, 0, 0]].concat()).unwrap();
    }
}
