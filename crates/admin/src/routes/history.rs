//! The history that this node has recorded.

use api::{History, HistoryQuery};
use axum::Extension;
use utoipa_axum::routes;

use super::Routes;
use crate::history::Recorder;
use crate::http::{Json, Query};

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(history))
}

/// The last hour of the cluster, as recorded by this node.
#[utoipa::path(
    get, path = "/api/v1/history",
    params(HistoryQuery),
    responses((status = 200, body = History)),
)]
async fn history(
    Extension(recorder): Extension<Recorder>,
    Query(query): Query<HistoryQuery>,
) -> Json<History> {
    Json(recorder.history(query.after_ms))
}
