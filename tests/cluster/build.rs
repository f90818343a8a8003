//! Has tests ignored that need a missing tool.

fn main() {
    test_tools::ignore_missing(&["mkfs.btrfs", "mount"]);
}
