//! Keeps a browser's `EventSource` reconnecting after transient errors.
//!
//! An `EventSource` closes permanently on any status other than 200. This layer therefore converts
//! a transient error into an event stream that only sets `retry:`. It wraps authentication and
//! admission control, because they return such errors too, for example while the quorum is lost.

use std::task::{Context, Poll};

use futures::future::{BoxFuture, Either};
use http::header::RETRY_AFTER;
use http::{Method, Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use tonic::body::Body;
use tower::Service;

use crate::rest::paths;
use crate::rest::sse::{StreamFormat, retry};

const TRANSIENT: [StatusCode; 3] =
    [StatusCode::TOO_MANY_REQUESTS, StatusCode::SERVICE_UNAVAILABLE, StatusCode::GATEWAY_TIMEOUT];

/// Converts the transient errors of watches that request server-sent events.
#[derive(Clone)]
pub struct EventSourceRetry<S>(pub(crate) S);

impl<S, B> Service<Request<B>> for EventSourceRetry<S>
where
    S: Service<Request<B>, Response = Response<Body>>,
    S::Future: Send + 'static,
    S::Error: 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Either<S::Future, BoxFuture<'static, Result<Response<Body>, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let is_event_source = request.uri().path() == paths::WATCH
            && request.method() == Method::GET
            && StreamFormat::of(request.headers()) == StreamFormat::Events;
        let response = self.0.call(request);
        if !is_event_source {
            return Either::Left(response);
        }
        Either::Right(Box::pin(async move {
            let response = response.await?;
            Ok(convert(response).await)
        }))
    }
}

async fn convert(response: Response<Body>) -> Response<Body> {
    if !TRANSIENT.contains(&response.status()) {
        return response;
    }
    let seconds = response.headers().get(RETRY_AFTER).and_then(|it| it.to_str().ok()?.parse().ok());
    let error = response.into_body().collect().await.unwrap_or_default().to_bytes();
    let body = retry(seconds.unwrap_or(0), &String::from_utf8_lossy(&error));
    let mut response = Response::new(axum::body::Body::from(body));
    StreamFormat::Events.mark(&mut response);
    response.map(Body::new)
}
