//! Makes old data: puts the message bodies of a stopped node where version 0.1.0 kept them.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result};
use cluster::proto::raft::Spilled;
use prost::Message;
use storage::{DataDir, Files, SegmentDir, StateStore};

/// The key of a shard's record of its bodies.
const SPILLED: &[u8] = b"b";
/// The prefixes of a message's record and of its body. Its id follows.
const MESSAGE: &[u8] = b"i";
const BODY: &[u8] = b"m";

/// Moves all bodies from segments to the state store. Returns their number.
pub(crate) fn revert(files: &Files, path: &Path) -> Result<usize> {
    let data_dir = Arc::new(DataDir::open_on(files, path)?);
    let shards = data_dir.identity()?.context("the node has not run")?.shards;
    let directory = SegmentDir::open(data_dir, u64::MAX)?;
    let kv = files.open_kv(&path.join("state"), 0)?;
    let mut count = 0;
    for group in 1..=u64::from(shards) {
        let mut store = StateStore::open_with_segments(kv.clone(), group, &directory)?;
        let mut record = Spilled::decode(&store.get(SPILLED)?.unwrap_or_default()[..])?;
        let segments = directory.restore(kv.as_ref(), group, "bodies", &record.segments)?;
        let mut bodies = Vec::new();
        store.scan(MESSAGE, &mut |key, _| {
            let id = &key[MESSAGE.len()..];
            let body = segments.read(id.try_into().expect("an id has 12 bytes"))?;
            bodies.extend(body.map(|body| ([BODY, id].concat(), Some(body.to_vec()))));
            Ok(())
        })?;
        count += bodies.len();
        StateStore::open_bodies(kv.clone(), group)?.apply(bodies)?;
        record.segments.clear();
        store.apply([(SPILLED.to_vec(), Some(record.encode_to_vec()))])?;
        store.sync()?;
    }
    Ok(count)
}
