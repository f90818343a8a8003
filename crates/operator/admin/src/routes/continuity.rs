//! The wait for a restore, the record of backups, and the saved offsets of consumers.

use std::collections::BTreeMap;

use api::{Items, Opening, Original, SavedOffset, SavedOffsets, TakenBackup, WILL_WAIT_S};
use axum::response::NoContent;
use cluster::access::ChangeError;
use cluster::proto::{
    ConsumerOffset, ConsumerOffsets, LastBackup, NoteOriginal, NotePositions, Stream,
    change_integration::Field,
};
use tracing::info;

use super::saved::{Lines, parse_backup_id};
use super::streams::change_integration;
use crate::error::AdminError;
use crate::http::{Done, Json, Reply};
use crate::node::ThisNode;

pub(crate) async fn set_original(this: ThisNode, Json(original): Json<Original>) -> Done {
    if original.name_id.len() != api::CLUSTER_ID_DIGITS {
        return Err(AdminError::invalid("`name_id` is not the id of a cluster"));
    }
    let operator = this.ready()?;
    let original = NoteOriginal {
        restored_backup: parse_backup_id(&original.backup)?,
        last_backup: Some(last_backup(&original.taken, operator.now_ms())),
        name_id: original.name_id,
    };
    confirmed(operator.cluster().ops().note_original(original).await)
}

pub(crate) async fn open_cluster(this: ThisNode, Json(opening): Json<Opening>) -> Done {
    let operator = this.ready()?;
    let will_wait_s = opening
        .replace
        .then(|| opening.will_wait_s.unwrap_or(WILL_WAIT_S));
    confirmed(operator.cluster().ops().open(will_wait_s).await)?;
    info!(target: "audit", event = "cluster opened", replaces = opening.replace);
    Ok(NoContent)
}

pub(crate) async fn note_backup(this: ThisNode, Json(backup): Json<TakenBackup>) -> Done {
    let operator = this.ready()?;
    let backup = last_backup(&backup, operator.now_ms());
    confirmed(operator.cluster().ops().note_backup(backup).await)
}

fn last_backup(taken: &TakenBackup, now_ms: u64) -> LastBackup {
    LastBackup {
        at_ms: now_ms.saturating_sub(u64::from(taken.age_s) * 1000),
        age_max_s: taken.alert_after_s,
    }
}

fn confirmed(result: Result<(), ChangeError>) -> Done {
    match result {
        Ok(()) => Ok(NoContent),
        Err(ChangeError::Refused(reason)) => Err(AdminError::Conflict(reason)),
        Err(error) => Err(AdminError::unavailable(error)),
    }
}

pub(crate) async fn save_offsets(this: ThisNode) -> Reply<SavedOffsets> {
    let mut saved = SavedOffsets::default();
    for stream in this.ready()?.cluster().streams().all() {
        // A rewind that is still to come replaces the position.
        let offsets = stream.positions.iter().chain(&stream.restored_offsets);
        let offsets = BTreeMap::from_iter(offsets.map(|one| ((&one.topic, one.partition), one)));
        saved.items.extend(offsets.into_values().map(|one| SavedOffset {
            integration: stream.integration().unwrap_or_default().to_owned(),
            topic: one.topic.clone(),
            partition: one.partition,
            offset: one.offset,
            metadata: one.metadata.clone(),
        }));
    }
    for (integration, topic) in (this.process.consumed_topics)() {
        let is_of_topic = |one: &SavedOffset| one.integration == integration && one.topic == topic;
        if !saved.items.iter().any(is_of_topic) {
            saved.notes.push(format!(
                "the offsets of {integration} are missing for topic {topic}: they are recorded once it reads \
                 that topic while all nodes run version 0.8.0 or later"
            ));
        }
    }
    Ok(Json(saved))
}

pub(crate) async fn add_offsets(this: ThisNode, Json(saved): Json<Items<SavedOffset>>) -> Done {
    let positions = |list: ConsumerOffsets| {
        Field::Positions(NotePositions {
            offsets: list.offsets,
            runner_epoch: None,
        })
    };
    change_offsets(this, saved, positions, "offsets added").await
}

pub(crate) async fn restore_offsets(
    this: ThisNode,
    Lines(lines): Lines,
    Json(saved): Json<Items<SavedOffset>>,
) -> Done {
    let operator = this.ready()?;
    let ops = operator.cluster().ops();
    if lines.first().is_some_and(|line| ops.has_restored(line)) {
        return Ok(NoContent);
    }
    change_offsets(this, saved, Field::RestoredOffsets, "offsets restored").await?;
    match lines.first() {
        Some(line) => confirmed(ops.note_restored(*line).await),
        None => Ok(NoContent),
    }
}

async fn change_offsets(
    this: ThisNode,
    saved: Items<SavedOffset>,
    field: fn(ConsumerOffsets) -> Field,
    event: &str,
) -> Done {
    let operator = this.ready()?;
    let mut integrations = BTreeMap::<String, ConsumerOffsets>::new();
    for one in saved.items {
        integrations
            .entry(one.integration)
            .or_default()
            .offsets
            .push(ConsumerOffset {
                topic: one.topic,
                partition: one.partition,
                offset: one.offset,
                metadata: one.metadata,
            });
    }
    for (integration, offsets) in integrations {
        let name = format!("{}{integration}", Stream::INTEGRATION_PREFIX);
        change_integration(&operator, &name, field(offsets)).await?;
        info!(target: "audit", event, name = ?integration);
    }
    Ok(NoContent)
}
