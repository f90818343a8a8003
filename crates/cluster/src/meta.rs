//! The meta group: its replica on this node, and the commands and reads that other layers make.

mod group;
mod machine;
mod settings;

pub(crate) use group::{META_TIMEOUT, MetaGroup};
pub(crate) use machine::{
    APPLIED, Meta, Tenure, index_of, read_applied, read_records, replace_records, restore,
};
pub(crate) use settings::Agreed;
