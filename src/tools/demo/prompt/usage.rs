//! The lines of `status` about the store, gas, the anchor and distrusted members.

use serde::Deserialize;
use synod_api::types::{AnchorStatus, SigningStatus, Status, Usage};
use synod_command::output::plain;

/// The parts of `GET /status` that the prompt shows.
#[derive(Deserialize)]
pub(super) struct Report {
    #[serde(flatten)]
    pub status: Status,
    usage: Option<Usage>,
    anchor: Option<AnchorStatus>,
    signing: Option<SigningStatus>,
}

impl Report {
    /// `now_s` is the Unix time.
    pub(super) fn lines(&self, now_s: u64) -> Vec<String> {
        let usage = self.usage.iter().filter(|_| !self.status.muted);
        let mut lines = Vec::from_iter(usage.flat_map(usage_lines));
        lines.extend(self.status.chain.gas.iter().map(|gas| {
            let low = if gas.low { " (low)" } else { "" };
            format!(
                "Gas: {} ether, enough for {} elections{low}",
                gas.balance, gas.elections_left
            )
        }));
        lines.extend(self.anchor.iter().map(|anchor| anchor_line(anchor, now_s)));
        let distrusted = self.signing.iter().flat_map(|it| &it.distrusted);
        lines.extend(distrusted.map(|it| format!("Distrusted: {}", plain(&it.detail))));
        lines
    }
}

fn usage_lines(usage: &Usage) -> [String; 5] {
    let space = |used, quota| format!("{} of {}", size(used), size(quota));
    [
        format!("Writes Applied: {}", usage.writes),
        format!(
            "Keys: {} at revision {}, {}",
            usage.keys,
            usage.revision,
            space(usage.size_bytes, usage.quota_bytes)
        ),
        format!("Leases: {}", usage.leases),
        format!("Watchers: {}", usage.watchers),
        format!(
            "Applications: {}, {}",
            usage.apps,
            space(usage.apps_size_bytes, usage.apps_quota_bytes)
        ),
    ]
}

fn anchor_line(anchor: &AnchorStatus, now_s: u64) -> String {
    let age = match anchor.block_time.map(|time| now_s.saturating_sub(time)) {
        None => "none yet".to_owned(),
        Some(seconds @ ..120) => format!("{seconds} s old"),
        Some(seconds @ 120..7_200) => format!("{} min old", seconds / 60),
        Some(seconds) => format!("{} h old", seconds / 3_600),
    };
    match (anchor.conflict, anchor.overdue) {
        (true, _) => format!("Anchor: {age} (contradicts this node's log)"),
        (false, true) => format!("Anchor: {age} (overdue)"),
        (false, false) => format!("Anchor: {age}"),
    }
}

fn size(bytes: u64) -> String {
    let mut units = [(30, "GiB"), (20, "MiB"), (10, "KiB")].into_iter();
    let (shift, unit) = units
        .find(|(shift, _)| bytes >> shift >= 10)
        .unwrap_or((0, "bytes"));
    format!("{} {unit}", bytes >> shift)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_shows_usage_gas_the_anchor_and_distrusted_members() {
        let liar = r#""distrusted": [{"token_id": 4, "reason": "contradiction", "detail": "Node 4 lied."}]"#;
        let json = include_str!("../../../../tests/golden/status.json")
            .replace(r#""distrusted": []"#, liar);
        let report: Report = serde_json::from_str(&json).unwrap();
        let expected = [
            "Writes Applied: 58",
            "Keys: 12 at revision 18, 2560 bytes of 256 MiB",
            "Leases: 2",
            "Watchers: 3",
            "Applications: 1, 300 bytes of 64 MiB",
            "Gas: 0.99 ether, enough for 9900 elections",
            "Anchor: 5 min old",
            "Distrusted: Node 4 lied.",
        ];
        assert_eq!(report.lines(1_802_304_300), expected);
    }
}
