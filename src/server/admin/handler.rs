//! Routes whose handlers all have one type, because axum compiles its layers again for each type of handler.

use std::sync::Arc;

use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use axum::routing::{self, MethodRouter};
use futures_util::future::BoxFuture;

pub(super) fn get<T: 'static, S: State>(handler: impl Handler<T, S>) -> MethodRouter<S> {
    routing::get(AnyHandler::new(handler))
}

pub(super) fn post<T: 'static, S: State>(handler: impl Handler<T, S>) -> MethodRouter<S> {
    routing::post(AnyHandler::new(handler))
}

/// What axum demands of the state that all handlers get.
pub(super) trait State: Clone + Send + Sync + 'static {}

impl<S: Clone + Send + Sync + 'static> State for S {}

#[derive(Clone)]
struct AnyHandler<S>(Arc<dyn Fn(Request, S) -> BoxFuture<'static, Response> + Send + Sync>);

impl<S> AnyHandler<S> {
    fn new<T>(handler: impl Handler<T, S>) -> AnyHandler<S> {
        AnyHandler(Arc::new(move |request, state| {
            Box::pin(handler.clone().call(request, state))
        }))
    }
}

impl<S: State> Handler<(), S> for AnyHandler<S> {
    type Future = BoxFuture<'static, Response>;

    fn call(self, request: Request, state: S) -> Self::Future {
        self.0(request, state)
    }
}
