//! What a cluster lacks while it stays below the latest feature level.

use synod_log::FeatureLevel;

/// The highest level that this build supports.
pub fn latest() -> u8 {
    FeatureLevel::LATEST.get()
}

/// Fails while the applied level is too low to serve clients. This is the only check of the level that routes need.
pub(crate) fn check_required(level: FeatureLevel) -> Result<(), String> {
    match level >= FeatureLevel::REQUIRED {
        true => Ok(()),
        false => Err(format!(
            "this node serves clients from feature level {} on, and its log is at level {level}. The level rises by \
             itself once every voter runs this release. Run synod upgrade to see their versions",
            FeatureLevel::REQUIRED
        )),
    }
}

/// The protections that each level adds.
const PROTECTIONS: [(u8, &str); 5] = [
    (2, "there are no anchors and no backups"),
    (3, "revisions and fencing tokens repeat after a recovery"),
    (4, "volumes have no bucket and no snapshots"),
    (
        5,
        "five voters can lose acknowledged writes to a reorganisation together with one stale disk",
    ),
    (
        6,
        "three voters can lose acknowledged writes to a reorganisation together with one stale disk, and fencing \
         tokens can go back after a restart of all nodes",
    ),
];

/// Says what is unprotected at this level. `None` at the latest level.
pub fn shortcomings(level: u8) -> Option<String> {
    let missing = PROTECTIONS.iter().filter(|it| it.0 > level);
    let missing =
        Vec::from_iter(missing.map(|(level, risk)| format!("below level {level}, {risk}")));
    (!missing.is_empty()).then(|| missing.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_lower_level_lacks_more_and_the_latest_nothing() {
        assert_eq!(shortcomings(latest()), None);
        for level in 1..latest() {
            let (lower, higher) = (shortcomings(level).unwrap(), shortcomings(level + 1));
            assert!(lower.len() > higher.unwrap_or_default().len());
        }
    }
}
