//! The server for clients: gRPC calls, `/metrics` and the health checks, within the limits of `admission`.
//!
//! A request is admitted before its body is read, so a refusal is cheap. A response counts until its last byte has been
//! written to the socket, so a client that never reads cannot use up the memory.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::header::CONTENT_TYPE;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tonic::body::Body;
use tonic::{Code, Status};

use crate::admission::*;
use crate::etcd::Service;
use crate::{Refusal, consensus, health};

const MAX_CONNECTIONS: usize = 512;
/// A connection is closed if it has unread responses and reads none for one or two of these periods.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The compression flag and the length that precede a gRPC message.
const PREFIX_BYTES: usize = 5;

struct Server {
    service: Service,
    requests: Budget,
    request_bytes: Budget,
    unread: Budget,
}

struct Client {
    server: Arc<Server>,
    unread: Budget,
    has_read: AtomicBool,
}

pub(crate) async fn serve(service: Service, listener: TcpListener) {
    let [requests, request_bytes, unread] =
        [MAX_REQUESTS, MAX_BYTES_IN_PROGRESS, MAX_UNREAD_BYTES].map(Budget::new);
    let server = Arc::new(Server { service, requests, request_bytes, unread });
    let slots = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    while let Ok(slot) = slots.clone().acquire_owned().await {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(Duration::from_millis(100)).await;
            continue;
        };
        let unread = Budget::new(MAX_UNREAD_BYTES_PER_CONNECTION);
        let client = Arc::new(Client { server: server.clone(), unread, has_read: true.into() });
        tokio::spawn(async move {
            client.serve(stream).await;
            drop(slot);
        });
    }
}

impl Client {
    async fn serve(self: Arc<Self>, stream: TcpStream) {
        drop(stream.set_nodelay(true));
        let mut builder = auto::Builder::new(TokioExecutor::new());
        builder.http1().timer(TokioTimer::new());
        builder
            .http2()
            .timer(TokioTimer::new())
            .keep_alive_interval(6 * READ_TIMEOUT)
            .max_concurrent_streams(2 * MAX_REQUESTS as u32);
        let respond = hyper::service::service_fn(|request| {
            let client = self.clone();
            async move { Ok::<_, Infallible>(client.respond(request).await.unwrap_or_else(Status::into_http)) }
        });
        let stops_reading = async {
            while self.has_read.swap(self.unread.used() == 0, Relaxed) {
                sleep(READ_TIMEOUT).await;
            }
        };
        tokio::select! {
            _ = builder.serve_connection(TokioIo::new(stream), respond) => {}
            () = stops_reading => metrics::counter!("closed_slow_clients").increment(1),
        }
    }

    fn check_unread(&self) -> Result<(), Refusal> {
        if self.unread.is_exhausted() || self.server.unread.is_exhausted() {
            Err(Refusal::UnreadResponses)
        } else {
            Ok(())
        }
    }

    async fn respond(self: Arc<Self>, request: Request<Incoming>) -> Result<Response<Body>, Status> {
        let (server, (head, body)) = (&self.server, request.into_parts());
        if head.uri.path() == "/metrics" {
            return Ok(Response::new(Body::new(Full::new(self.charged(server.service.metrics().into())))));
        }
        let content_type = head.headers.get(CONTENT_TYPE);
        if !content_type.is_some_and(|it| it.as_bytes().starts_with(b"application/grpc")) {
            // A refusal in gRPC's form would have the status 200.
            let (status, text) = match server.requests.try_charge(1) {
                Ok(_slot) => health::check(&server.service, &head.uri).await,
                Err(_) => (StatusCode::SERVICE_UNAVAILABLE, "too many requests\n"),
            };
            let mut response = Response::new(Body::new(Full::new(self.charged(text.into()))));
            *response.status_mut() = status;
            return Ok(response);
        }
        let method = Service::method(head.uri.path())?;
        self.check_unread()?;
        let (_slot, mut bytes) = (server.requests.try_charge(1)?, server.request_bytes.try_charge(0)?);
        let body = timeout(consensus::TIMEOUT, self.read(body, &mut bytes))
            .await
            .map_err(|_| Refusal::Malformed)??;
        let request = Request::from_parts(head, Body::new(Full::new(body)));
        let (head, body) = server.service.call(method, request, &|| self.check_unread()).await.into_parts();
        // tonic reports a request that it cannot decode as an internal error.
        if Status::from_header_map(&head.headers).is_some_and(|status| status.code() == Code::Internal) {
            return Err(Refusal::Malformed.into());
        }
        let body = body.collect().await?;
        let Some(trailers) = body.trailers().cloned() else {
            return Ok(Response::from_parts(head, Body::empty()));
        };
        let body = Full::new(self.charged(body.to_bytes())).with_trailers(async { Some(Ok(trailers)) });
        Ok(Response::from_parts(head, Body::new(body)))
    }

    async fn read(&self, mut body: Incoming, charge: &mut Charge) -> Result<Bytes, Refusal> {
        let mut bytes = Vec::new();
        while let Some(frame) = body.frame().await {
            let data = frame.map_err(|_| Refusal::Malformed)?.into_data().unwrap_or_default();
            if bytes.len() + data.len() > PREFIX_BYTES + MAX_REQUEST_BYTES {
                return Err(Refusal::RequestTooLarge);
            } else if self.server.request_bytes.is_exhausted() {
                return Err(Refusal::Overload);
            }
            charge.add(data.len());
            bytes.extend_from_slice(&data);
        }
        // The decoder would allocate whatever the prefix claims.
        let claimed =
            bytes.get(1..).and_then(<[u8]>::first_chunk).map(|len| u32::from_be_bytes(*len) as usize);
        if claimed.map(|len| PREFIX_BYTES + len) == Some(bytes.len()) {
            Ok(bytes.into())
        } else {
            Err(Refusal::Malformed)
        }
    }

    /// Counts bytes as unread until the connection has dropped them.
    fn charged(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        let _charges = [&self.unread, &self.server.unread].map(|budget| budget.charge(bytes.len()));
        Bytes::from_owner(Unread { bytes, client: self.clone(), _charges })
    }
}

struct Unread {
    bytes: Bytes,
    client: Arc<Client>,
    _charges: [Charge; 2],
}

impl AsRef<[u8]> for Unread {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Unread {
    fn drop(&mut self) {
        self.client.has_read.store(true, Relaxed);
    }
}
