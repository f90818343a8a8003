//! The wait for a restore, the record of backups, and the saved offsets of consumers.

use std::collections::BTreeMap;

use api::{Items, Opening, Original, SavedOffset, SavedOffsets, TakenBackup, WILL_WAIT_S};
use axum::response::NoContent;
use cluster::access::ChangeError;
use cluster::proto::{
    ConsumerOffset, ConsumerOffsets, LastBackup, NoteOriginal, Stream, change_integration::Field,
};
use tracing::info;

use super::saved::parse_backup_id;
use super::streams::failure;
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
    this.ready()?;
    let mut saved = SavedOffsets::default();
    for (integration, committed) in (this.process.committed_offsets)().await {
        match committed {
            Ok(offsets) => saved.items.extend(offsets.into_iter().map(|one| SavedOffset {
                integration: integration.clone(),
                topic: one.topic,
                partition: one.partition,
                offset: one.offset,
                metadata: one.metadata,
            })),
            Err(reason) => saved
                .notes
                .push(format!("the offsets of {integration} are missing: {reason}")),
        }
    }
    Ok(Json(saved))
}

pub(crate) async fn restore_offsets(this: ThisNode, Json(saved): Json<Items<SavedOffset>>) -> Done {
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
        let streams = operator.cluster().streams();
        let changed = streams
            .change_integration(&name, Field::RestoredOffsets(offsets))
            .await;
        changed.map_err(|error| failure(&name, &error))?;
        info!(target: "audit", event = "offsets restored", name = ?integration);
    }
    Ok(NoContent)
}
