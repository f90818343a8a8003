//! Checks that `proto/generated` matches the `.proto` files. The code is committed, so that
//! building Flotilla does not first have to build a compiler for Protocol Buffers.

use std::path::Path;

use anyhow::{Result, ensure};

use crate::support;

#[test]
fn generated_code_matches_the_proto_files() -> Result<()> {
    let proto = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../proto");
    let mut files = support::files(&proto, "proto");
    files.sort();
    let descriptors = protox::compile(files, [&proto])?;
    let (messages, service) = (tempfile::tempdir()?, tempfile::tempdir()?);
    prost_build::Config::new()
        .out_dir(messages.path())
        .bytes(["."])
        // Rarely set. Without a box, every command would have the size of one with an author.
        .boxed(".flotilla.v1.Will.author")
        .boxed(".flotilla.v1.Timer.author")
        .boxed(".flotilla.v1.Publication.author")
        .boxed(".flotilla.v1.RestoreSession.will")
        .boxed(".flotilla.v1.SessionPart.part.message")
        .boxed(".flotilla.v1.NodeSettings.messages")
        .boxed(".flotilla.v1.Publication.timer")
        .boxed(".flotilla.v1.Publication.original")
        .boxed(".flotilla.v1.OutboxRecord.author")
        .boxed(".flotilla.v1.OutboxRecord.body.presence")
        .boxed(".flotilla.v1.Connect.presence")
        .boxed(".flotilla.v1.Records.election")
        .boxed(".flotilla.v1.PartitionRequest.request.candidate")
        .boxed(".flotilla.v1.SessionRecord.presence")
        .boxed(".flotilla.v1.Append.fair_share")
        .boxed(".flotilla.v1.Returned.append")
        .boxed(".flotilla.v1.PublishOnce.record")
        .boxed(".flotilla.v1.RenewLease.room")
        .boxed(".flotilla.v1.Lease.room")
        .boxed(".flotilla.v1.SetTimer.source_gaps")
        .boxed(".flotilla.v1.Append.source_gaps")
        .boxed(".flotilla.v1.Retain.source_gaps")
        .boxed(".flotilla.v1.AppendRecord.source_gaps")
        .boxed(".flotilla.v1.ForwardMessage.source_gaps")
        .boxed(".flotilla.v1.RetainedMessage.source_gaps")
        .boxed(".flotilla.v1.ShardCommand.fence")
        .boxed(".flotilla.v1.ForwardMessage.fence")
        .compile_fds(descriptors.clone())?;
    tonic_prost_build::configure()
        .out_dir(service.path())
        .extern_path(".flotilla.v1", "::cluster_proto")
        .extern_path(".flotilla.raft.v1", "::cluster_proto::raft")
        .boxed(".flotilla.v1.SetTimer.source_gaps")
        .boxed(".flotilla.v1.Append.source_gaps")
        .boxed(".flotilla.v1.Retain.source_gaps")
        .boxed(".flotilla.v1.AppendRecord.source_gaps")
        .boxed(".flotilla.v1.ForwardMessage.source_gaps")
        .boxed(".flotilla.v1.RetainedMessage.source_gaps")
        .boxed(".flotilla.v1.ShardCommand.fence")
        .boxed(".flotilla.v1.ForwardMessage.fence")
        .compile_fds(descriptors)?;
    for (fresh, name) in [
        (messages.path().join("flotilla.v1.rs"), "messages.rs"),
        (messages.path().join("flotilla.raft.v1.rs"), "raft.rs"),
        (service.path().join("flotilla.v1.rs"), "service.rs"),
    ] {
        let committed = proto.join("generated").join(name);
        // Writing an unchanged file would rebuild nearly all crates.
        if std::fs::read(&fresh)? != std::fs::read(&committed)? {
            ensure!(
                std::env::var_os("FLOTILLA_UPDATE").is_some(),
                "proto/generated/{name} is out of date: cargo xtask update"
            );
            std::fs::copy(&fresh, &committed)?;
        }
    }
    Ok(())
}
