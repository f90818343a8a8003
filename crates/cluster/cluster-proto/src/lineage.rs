//! The part of a cluster's id that a recovery keeps.

/// Half of the 32 digits of a cluster's id.
const RENEWED_DIGITS: usize = 16;

/// The end of a cluster's id. It is the same for a cluster and those recovered from its disks.
pub fn lineage(cluster_id: &str) -> &str {
    cluster_id.get(RENEWED_DIGITS..).unwrap_or(cluster_id)
}

/// The id of a cluster after its recovery.
pub fn recovered_cluster_id(previous_id: &str, random: u64) -> String {
    format!("{random:0RENEWED_DIGITS$x}{}", lineage(previous_id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recoveries_change_the_id_and_keep_the_lineage() {
        let first = "0123456789abcdeffedcba9876543210";
        let third = recovered_cluster_id(&recovered_cluster_id(first, u64::MAX), 10);
        assert_eq!(third, "000000000000000afedcba9876543210");
        assert_eq!(lineage(&third), lineage(first));
    }
}
