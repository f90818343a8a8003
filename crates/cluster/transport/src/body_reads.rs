//! Reads the bodies of cuts from the node that has made them, piece by piece.

use std::time::Duration;

use bytes::Bytes;
use cluster_proto::{Cut, Failed, ReadBody, call_request, call_response, failed};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::Instant;

use crate::bodies::Bodies;
use crate::cuts::{Carrier, invalid, join};
use crate::error::PeerError;
use crate::limits::{
    BODY_BYTES_MIN, FULL_LINE_AFTER, MESSAGE_BYTES_MAX, PIECE_BYTES, PIECE_TIMEOUT, STREAM_WINDOW,
};
use crate::line::Line;
use crate::peers::Node;

impl Node {
    /// Completes a message from this node with the bodies that were cut out of it.
    pub(crate) async fn complete<M: Carrier>(&self, mut message: M, cuts: Vec<Cut>) -> Result<M, PeerError> {
        let mut lengths = cuts.iter().map(|cut| u64::from(cut.length));
        if lengths.clone().sum::<u64>() > MESSAGE_BYTES_MAX as u64
            || lengths.any(|length| length < BODY_BYTES_MIN as u64)
        {
            return Err(invalid());
        }
        let bodies = cuts.into_iter().map(|cut| async move {
            let body = self.peer.bodies.get(cut, self.read_body(cut)).await;
            body.map(|body| (cut, body))
        });
        join(&mut message, &try_join_all(bodies).await?)?;
        Ok(message)
    }

    async fn read_body(&self, cut: Cut) -> Result<Bytes, PeerError> {
        let began = Instant::now();
        let mut pieces = stream::iter((0..cut.length).step_by(PIECE_BYTES as usize))
            .map(|offset| self.read_piece(cut, offset, began))
            .buffered((STREAM_WINDOW / PIECE_BYTES) as usize);
        let mut body = Vec::with_capacity(cut.length as usize);
        while let Some(piece) = pieces.try_next().await? {
            body.extend_from_slice(&piece);
        }
        Ok(body.into())
    }

    async fn read_piece(&self, cut: Cut, offset: u32, began: Instant) -> Result<Bytes, PeerError> {
        let length = PIECE_BYTES.min(cut.length - offset);
        let room = self.body_window.enter(length as usize).await;
        let asked = Instant::now();
        let is_line_full = asked >= began + FULL_LINE_AFTER;
        let request = call_request::Body::ReadBody(ReadBody {
            body: cut.body,
            offset,
            length,
            is_line_full,
        });
        let answer = self.bulk.call(&self.peer, request, PIECE_TIMEOUT).await?;
        room.finish(asked.elapsed().saturating_sub(self.round_trip()), Duration::ZERO);
        if is_line_full {
            self.peer.line.note_full();
        }
        match answer {
            call_response::Body::BodyPiece(piece) if piece.len() == length as usize => Ok(piece),
            _ => Err(invalid()),
        }
    }
}

pub(crate) fn answer_read(read: ReadBody, bodies: &Bodies, line: &Line) -> call_response::Body {
    if read.is_line_full {
        line.note_full();
    }
    let range = read.offset as usize..read.offset.saturating_add(read.length) as usize;
    match bodies.content(read.body) {
        Some(body) if range.end <= body.len() => call_response::Body::BodyPiece(body.slice(range)),
        _ => call_response::Body::Failed(Failed::new(
            failed::Reason::Unknown,
            "the large body is no longer kept",
        )),
    }
}
