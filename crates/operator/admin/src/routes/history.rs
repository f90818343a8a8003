//! The history that this node has recorded.

use api::{History, HistoryQuery};
use axum::Extension;

use crate::history::Recorder;
use crate::http::{Json, Query};

pub(crate) async fn history(
    Extension(recorder): Extension<Recorder>,
    Query(query): Query<HistoryQuery>,
) -> Json<History> {
    Json(recorder.history(query.after_ms))
}
