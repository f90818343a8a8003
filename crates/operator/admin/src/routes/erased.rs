//! Gives all handlers one type, which takes a quarter off the time to compile this crate.
//!
//! axum wraps each type of handler in dozens of generic functions. For each of them, the compiler
//! proves again that the handler's whole future is `Send`.

use std::sync::Arc;

use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use futures_util::future::BoxFuture;

use crate::node::NodeCell;

/// Any handler.
#[derive(Clone)]
pub(super) struct Erased(Arc<dyn Fn(Request, NodeCell) -> BoxFuture<'static, Response> + Send + Sync>);

impl Erased {
    pub(super) fn new<T>(handler: impl Handler<T, NodeCell>) -> Self {
        Self(Arc::new(move |request, node| {
            Box::pin(handler.clone().call(request, node))
        }))
    }
}

impl Handler<(), NodeCell> for Erased {
    type Future = BoxFuture<'static, Response>;

    fn call(self, request: Request, node: NodeCell) -> Self::Future {
        (self.0)(request, node)
    }
}
