//! The types of a handler, for the compiler to compare with its row in `api::routes`.

use std::marker::PhantomData;

use api::Untyped;
use axum::Extension;
use axum::extract::rejection::BytesRejection;
use axum::extract::{ConnectInfo, Path};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{ErrorResponse, NoContent, Response};
use bytes::Bytes;

use super::access_lists::{Conditional, Lists};
use super::conditions::{Condition, Tagged};
use super::saved::Lines;
use super::warned::Warned;
use crate::audit::Published;
use crate::error::AdminError;
use crate::http::{Json, Query};
use crate::node::ThisNode;
use crate::scope::Scope;

/// The extractors for a handler's name, query and body, as in `(Query<A>, (Json<B>, ()))`, and the
/// type of its response.
pub(super) type Signature<Request, Body = Untyped> = PhantomData<(Request, Body)>;

pub(super) fn of<H: Handler<Arguments>, Arguments>(_: &H) -> Signature<H::Request, H::Body> {
    PhantomData
}

pub(super) trait Handler<Arguments> {
    type Request;
    type Body;
}

/// Implements `Handler` for functions with these arguments, and for those with fewer.
macro_rules! handlers {
    (@request) => { () };
    (@request $first:ident $($rest:ident)*) => { $first::Before<handlers!(@request $($rest)*)> };
    (@one $($argument:ident)*) => {
        impl<H, R, $($argument: Argument),*> Handler<($($argument,)*)> for H
        where
            H: Fn($($argument),*) -> R,
            R: Future<Output: Answer>,
        {
            type Request = handlers!(@request $($argument)*);
            type Body = <R::Output as Answer>::Body;
        }
    };
    () => { handlers!(@one); };
    ($first:ident $($rest:ident)*) => { handlers!(@one $first $($rest)*); handlers!($($rest)*); };
}

handlers!(A B C D E F);

/// An extractor. It adds itself to the list `Rest` if the table of routes names its type.
pub(super) trait Argument {
    type Before<Rest>;
}

/// The result of a handler.
pub(super) trait Answer {
    type Body;
}

/// Implements `Argument` for each row.
macro_rules! arguments {
    ($($(for<$any:ident>)? ($argument:ty) => $list:ty;)+) => {$(
        impl<$($any)?> Argument for $argument {
            type Before<Rest> = $list;
        }
    )+};
}

arguments! {
    for<T> (Path<T>) => (Self, Rest);
    for<T> (Query<T>) => (Self, Rest);
    for<T> (Json<T>) => (Self, Rest);
    for<T> (Extension<T>) => Rest;
    for<T> (ConnectInfo<T>) => Rest;
    (Result<Bytes, BytesRejection>) => Rest;
    (Condition) => Rest;
    (Conditional) => Rest;
    (HeaderMap) => Rest;
    (Lines) => Rest;
    (Lists) => Rest;
    (Scope) => Rest;
    (ThisNode) => Rest;
}

/// Implements `Answer` for each row.
macro_rules! answers {
    ($($(for<$any:ident $(: $bound:ident)?>)? ($answer:ty) => $body:ty;)+) => {$(
        impl<$($any $(: $bound)?)?> Answer for $answer {
            type Body = $body;
        }
    )+};
}

answers! {
    for<T> (Json<T>) => T;
    for<T: Answer> (Result<T, AdminError>) => T::Body;
    for<T: Answer> (Tagged<T>) => T::Body;
    for<T: Answer> (Warned<T>) => T::Body;
    for<T> ((StatusCode, Json<T>)) => T;
    for<T> ((StatusCode, Extension<Published>, Json<T>)) => T;
    for<T: Answer> (Result<T, ErrorResponse>) => T::Body;
    (NoContent) => Untyped;
    (StatusCode) => Untyped;
    (Response) => Untyped;
}
