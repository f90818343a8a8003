//! Requests and responses of the HTTP API, with one module for each resource. The node, `flotilla
//! ctl` and the OpenAPI document all use these types, and the comments are that document's text.
//! [`routes`] names the types of each route.
//!
//! A key that the document of the last release shows keeps its name and meaning. `ctl` may ask a node
//! of that release, so a newer key of a response needs `#[serde(default)]` until the next one. Keys of
//! backups and of the history are stored, and keep their defaults for good.

/// Defines the schema of a text that has one of these values. The field stays a `String`, so that
/// `ctl` can show values that a newer node has added.
macro_rules! names {
    ($schema:ident: $values:expr) => {
        struct $schema;

        impl utoipa::ToSchema for $schema {}

        impl utoipa::PartialSchema for $schema {
            fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
                let text = utoipa::openapi::Object::builder().schema_type(utoipa::openapi::Type::String);
                text.enum_values(Some($values)).into()
            }
        }
    };
}

mod access;
mod access_lists;
mod calls;
mod clients;
mod cluster;
mod commands;
mod comparison;
mod continuity;
mod dead_letters;
pub mod encoding;
mod hex_names;
mod history;
mod integrations;
mod limits;
mod lists;
mod message_view;
mod messages;
mod node;
mod overview;
mod refusals;
pub mod routes;
mod sessions;
mod story;
mod stream_backups;
mod streams;
mod tenants;
mod timers;
mod top;
mod topics;
mod trace;

pub use access::*;
pub use access_lists::*;
pub use calls::{Body, Call, Untyped, Verbatim, escaped};
pub use clients::*;
pub use cluster::*;
pub use commands::*;
pub use comparison::*;
pub use continuity::*;
pub use dead_letters::*;
pub use encoding::Encoding;
pub use hex_names::{HEX_NAME_HEADER, without_hex_name};
pub use history::*;
pub use integrations::*;
pub use limits::*;
pub use lists::*;
pub use message_view::*;
pub use messages::*;
pub use node::*;
pub use overview::*;
pub use refusals::*;
pub use sessions::*;
pub use story::*;
pub use stream_backups::*;
pub use streams::*;
pub use tenants::*;
pub use timers::*;
pub use top::*;
pub use topics::*;
pub use trace::*;

/// Start of the text of a 404 response for which no route exists, as opposed to a missing object.
pub const UNKNOWN_PATH: &str = "unknown path";
