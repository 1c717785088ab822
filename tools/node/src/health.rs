//! The health checks over HTTP, with etcd's paths and replies.

use hyper::{StatusCode, Uri};

use crate::etcd::Service;

/// Returns the status and the body for any path that is neither a gRPC method nor `/metrics`.
pub(crate) async fn check(service: &Service, uri: &Uri) -> (StatusCode, &'static str) {
    let is_local = uri.query().is_some_and(|query| query.split('&').any(|it| it == "serializable=true"));
    match uri.path() {
        "/health" if is_local || service.can_read().await => {
            (StatusCode::OK, r#"{"health":"true","reason":""}"#)
        }
        "/health" => (StatusCode::SERVICE_UNAVAILABLE, r#"{"health":"false","reason":"RAFT NO LEADER"}"#),
        "/readyz" if service.can_read().await => (StatusCode::OK, "ok\n"),
        "/readyz" => (StatusCode::SERVICE_UNAVAILABLE, "[-]linearizable_read failed: no leader\n"),
        // A node that is catching up, or has no quorum, gains nothing from a restart.
        "/livez" => (StatusCode::OK, "ok\n"),
        _ => (StatusCode::NOT_FOUND, "404 page not found\n"),
    }
}
