//! Topic names, topic filters, share names and topic spaces, and a tree that matches a topic
//! against a million filters.

mod changes;
mod error;
mod levels;
mod overlap;
mod scan;
mod share;
mod space;
mod stream_filter;
mod topic_filter;
mod topic_name;
mod tree;

pub use changes::{ChangeStamp, FilterChanges};
pub use error::TopicError;
pub use overlap::{copies_per_identifier, levels_overlap, overlaps};
pub use scan::has_byte;
pub use share::{ShareName, SubscriptionFilter, expand_queue, queue_as_share};
pub use space::{SPACE_NAME_BYTES_MAX, TopicSpace};
pub use stream_filter::StreamFilter;
pub use topic_filter::TopicFilter;
pub use topic_name::TopicName;
pub use tree::FilterTree;
