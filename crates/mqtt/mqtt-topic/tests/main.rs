//! Property tests of topics, filters and their tree.

mod spaces;
mod tree_and_rule;
