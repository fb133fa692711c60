//! Our rules for evidence (RFC 9334: appraisal policy), as they stand in a policy file.
//!
//! Rule: a list that is empty allows nothing; a field that is missing has the strictest value; a field that is unknown
//! refuses the whole file.

use serde::Deserialize;

/// One firmware and image, by what hardware measures of it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Measured {
    /// Firmware.
    #[serde(with = "hex_array")]
    pub mrtd: [u8; 48],
    /// Virtual machine: CPUs, memory, ACPI tables. `None` = its log must replay, its value is not pinned.
    #[serde(default, with = "hex_option")]
    pub rtmr0: Option<[u8; 48]>,
    /// Kernel.
    #[serde(with = "hex_array")]
    pub rtmr1: [u8; 48],
    /// Command line and initrd.
    #[serde(with = "hex_array")]
    pub rtmr2: [u8; 48],
}

/// What a node's own evidence says of itself: what "the same as mine" means.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Own {
    /// SHA-256 of its compose text.
    pub compose_hash: [u8; 32],
    /// Its app.
    pub app_id: [u8; 20],
    /// Its key provider's JSON.
    pub key_provider: String,
    /// Its firmware and image; RTMR0 is not pinned by it.
    pub measured: Measured,
}

/// The rules. `Policy::default()` is the strictest: it allows nobody, because its lists are empty.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Policy {
    /// SHA-256 of a simulator's root certificate (hex). Evidence under it becomes SIMULATED instead of refused.
    #[serde(with = "hex_option")]
    pub insecure_simulator_root: Option<[u8; 32]>,
    /// Only in a node: allow what this node itself is (compose text, app, key provider, firmware and image), besides the
    /// lists. A policy cannot name the hash of the compose text that it is part of.
    pub same_as_own: bool,
    /// SHA-256 hashes of the compose texts that may run.
    #[serde(with = "hex_list")]
    pub compose_hashes: Vec<[u8; 32]>,
    /// Firmware and image, by measurement.
    pub measurements: Vec<Measured>,
    /// Images by their hash (SHA-256 of the image's `sha256sum.txt`); needs the proof in `vm_config` that ties the hash to
    /// MRTD, RTMR1 and RTMR2.
    #[serde(with = "hex_list")]
    pub os_image_hashes: Vec<[u8; 32]>,
    /// Apps; empty allows none.
    #[serde(with = "hex_list")]
    pub app_ids: Vec<[u8; 20]>,
    /// Who may keep the keys: the `key-provider` event's JSON, to the byte; empty allows none.
    pub key_providers: Vec<String>,
    /// Address of the KMS root at which the key chain has to end; none = shown as not configured.
    #[serde(with = "hex_option")]
    pub kms_root: Option<[u8; 20]>,
    /// Platform states that count, in Intel's words; Revoked never does.
    pub tcb_statuses: Vec<String>,
    /// How long a platform that is OutOfDate or OutOfDateConfigurationNeeded is still admitted, in seconds. The status must
    /// also be in `tcb_statuses`. A period under a year counts from Intel's demotion of the platform; a longer one counts
    /// from the date of its TCB level.
    pub out_of_date_grace_s: u64,
    /// Advisories that refuse whatever the status says.
    pub refused_advisories: Vec<String>,
    /// Least `tcbEvaluationDataNumber` of the collateral.
    pub min_evaluation_number: u32,
    /// SHA-256 hashes of the PPIDs (processors) that may run it; empty = not configured, and shown so.
    #[serde(with = "hex_list")]
    pub ppid_hashes: Vec<[u8; 32]>,
    /// MRCONFIGID must say the compose hash; `false` accepts all zeros (older images).
    pub require_mr_config_id: bool,
    /// How old a quote may be, in seconds.
    pub max_age_s: u64,
    /// How long a verdict counts before the evidence has to be judged again, in seconds.
    pub verdict_lifetime_s: u64,
    /// Evidence counts although nobody knows how old it is; its verdict ends at once. For people who say so themselves, never
    /// in a file.
    #[serde(skip)]
    pub any_age: bool,
}

/// Why a text is no policy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PolicyRefused {
    /// Not a policy file.
    #[error("{0}")]
    Toml(String),
    /// A platform state that does not exist, or that never counts.
    #[error("expected tcb_statuses out of [{}], found {found:?}", STATUSES.join(", "))]
    Status {
        /// What is there.
        found: String,
    },
}

/// Intel's words for the state of a platform, without Revoked.
const STATUSES: [&str; 8] = [
    "UpToDate",
    "SWHardeningNeeded",
    "ConfigurationNeeded",
    "ConfigurationAndSWHardeningNeeded",
    "OutOfDate",
    "OutOfDateConfigurationNeeded",
    "TDRelaunchAdvised",
    "TDRelaunchAdvisedConfigurationNeeded",
];

impl Default for Policy {
    fn default() -> Self {
        Self {
            insecure_simulator_root: None,
            same_as_own: false,
            compose_hashes: Vec::new(),
            measurements: Vec::new(),
            os_image_hashes: Vec::new(),
            app_ids: Vec::new(),
            key_providers: Vec::new(),
            kms_root: None,
            tcb_statuses: vec!["UpToDate".to_owned()],
            out_of_date_grace_s: 0,
            refused_advisories: Vec::new(),
            min_evaluation_number: 0,
            ppid_hashes: Vec::new(),
            require_mr_config_id: true,
            max_age_s: 24 * 3_600,
            verdict_lifetime_s: 24 * 3_600,
            any_age: false,
        }
    }
}

impl Policy {
    /// With what the judging node itself is in the lists, if this policy says `same_as_own`.
    pub fn with_own(mut self, own: &Own) -> Self {
        if self.same_as_own {
            self.compose_hashes.push(own.compose_hash);
            self.app_ids.push(own.app_id);
            self.key_providers.push(own.key_provider.clone());
            self.measurements.push(own.measured.clone());
        }
        self
    }

    /// The anchors that this policy lets count.
    pub fn anchors(&self) -> crate::Anchors {
        self.insecure_simulator_root
            .map_or_else(crate::Anchors::production, crate::Anchors::with_simulator)
    }

    /// From a policy file (TOML).
    pub fn from_toml(text: &str) -> Result<Self, PolicyRefused> {
        let policy: Self =
            toml::from_str(text).map_err(|why| PolicyRefused::Toml(words(text, &why)))?;
        policy.sensible()
    }

    /// From a part of another file.
    pub fn read(part: toml::Table) -> Result<Self, PolicyRefused> {
        let policy: Self = part
            .try_into()
            .map_err(|why: toml::de::Error| PolicyRefused::Toml(words("", &why)))?;
        policy.sensible()
    }

    fn sensible(self) -> Result<Self, PolicyRefused> {
        let unknown = |status: &&String| !STATUSES.contains(&status.as_str());
        match self.tcb_statuses.iter().find(unknown) {
            Some(found) => Err(PolicyRefused::Status {
                found: found.clone(),
            }),
            None => Ok(self),
        }
    }
}

/// On one line, the key and the cause first; what stands there is cut, because files have no end.
fn words(text: &str, why: &toml::de::Error) -> String {
    const CAUSE_MAX: usize = 1_024;
    let mut words: String = why.message().trim().chars().take(CAUSE_MAX).collect();
    words = words.replace(char::is_control, " ");
    if let Some(span) = why.span() {
        let before = text.get(..span.start).unwrap_or(text);
        // serde names a field that is unknown or missing itself
        if !words.contains(" field `")
            && let Some(key) = key_at(text, span.start)
        {
            words = format!("{key}: {words}");
        }
        words += &format!(" (line {})", before.matches('\n').count() + 1);
    }
    if words.contains("expected one of `mrtd`") {
        words += "; tables stand last: what follows [[measurements]] belongs to it";
    }
    words
}

/// The key that stands at this place of a file, or whose value does, over however many lines.
fn key_at(text: &str, place: usize) -> Option<&str> {
    let rest = text.get(place..)?;
    let end = rest.find('\n').map_or(text.len(), |more| place + more);
    let mut lines = text.get(..end)?.lines().rev();
    lines.find_map(|line| {
        let (key, _) = line.split_once('=')?;
        let key = key.trim();
        let is_bare = |c: char| c.is_ascii_alphanumeric() || "_-".contains(c);
        (!key.is_empty() && key.chars().all(is_bare)).then_some(key)
    })
}

mod hex_array {
    use serde::{Deserialize, Deserializer, de::Error};

    pub(super) fn parse<const N: usize>(text: &str) -> Result<[u8; N], String> {
        let mut bytes = [0; N];
        hex::decode_to_slice(text.strip_prefix("0x").unwrap_or(text), &mut bytes)
            .map_err(|_| format!("expected {N} bytes of hex, found {text:?}"))?;
        Ok(bytes)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>, const N: usize>(
        from: D,
    ) -> Result<[u8; N], D::Error> {
        parse(&String::deserialize(from)?).map_err(Error::custom)
    }
}

mod hex_option {
    use serde::{Deserialize, Deserializer, de::Error};

    pub(super) fn deserialize<'de, D: Deserializer<'de>, const N: usize>(
        from: D,
    ) -> Result<Option<[u8; N]>, D::Error> {
        super::hex_array::parse(&String::deserialize(from)?)
            .map(Some)
            .map_err(Error::custom)
    }
}

mod hex_list {
    use serde::{Deserialize, Deserializer, de::Error};

    pub(super) fn deserialize<'de, D: Deserializer<'de>, const N: usize>(
        from: D,
    ) -> Result<Vec<[u8; N]>, D::Error> {
        Vec::<String>::deserialize(from)?
            .iter()
            .map(|text| super::hex_array::parse(text).map_err(Error::custom))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_names_states_that_exist_and_can_count() {
        let with = |status: &str| Policy::from_toml(&format!("tcb_statuses = [{status:?}]"));
        for status in STATUSES {
            assert_eq!(with(status).unwrap().tcb_statuses, [status]);
        }
        for status in ["Revoked", "uptodate", ""] {
            assert!(matches!(with(status), Err(PolicyRefused::Status { .. })));
        }
        assert_eq!(Policy::from_toml("").unwrap(), Policy::default());
        assert!(Policy::from_toml("compose_hashes = [\"00\"]").is_err());
        assert!(Policy::from_toml("compose_hash = []").is_err());
    }

    #[test]
    fn what_is_wrong_with_a_policy_stands_on_one_line_and_first() {
        let why = |text: &str| Policy::from_toml(text).unwrap_err().to_string();
        let unknown = why("same_as_own = false\n\nmax_age = 5\n");
        assert!(unknown.starts_with("unknown field `max_age`"), "{unknown}");
        assert!(unknown.ends_with(" (line 3)"), "{unknown}");
        let measured = "[[measurements]]\nmrtd = \"\"\n";
        let inside = why(&measured.replace("mrtd = \"\"", "max_age_s = 5"));
        assert!(inside.contains("tables stand last"), "{inside}");
        for text in [
            "= 1",
            "max_age_s = [",
            "tcb_statuses = [\"a\\nb\"]",
            "app_ids = [\"\\n\"]",
        ] {
            assert_eq!(why(text).lines().count(), 1, "{text}");
        }
        assert!(why("any_age = true").starts_with("unknown field `any_age`"));
    }

    #[test]
    fn what_is_wrong_with_a_value_names_its_key() {
        let why = |text: &str| Policy::from_toml(text).unwrap_err().to_string();
        let short = "app_ids: expected 20 bytes of hex, found \"00\"";
        let over_lines = "max_age_s = 1\napp_ids = [\n  \"00\",\n]\n";
        let (mrtd, hash) = ("[[measurements]]\nmrtd = \"1\"", "kms_root = \"0x12\"");
        for (text, start) in [
            ("app_ids = [\"00\"]", short),
            (over_lines, short),
            (mrtd, "mrtd: expected 48 bytes of hex"),
            (hash, "kms_root: expected 20 bytes of hex"),
            ("max_age_s = 1\nmax_age_s = 2\n", "max_age_s: duplicate key"),
            ("max_age_s = \"1\"", "max_age_s: invalid type"),
        ] {
            let why = why(text);
            assert!(why.starts_with(start), "{text}: {why}");
        }
        let missing = why("max_age_s = 1\n[[measurements]]\nrtmr1 = \"00\"\n");
        assert!(!missing.starts_with("max_age_s"), "{missing}");
    }

    #[test]
    fn hex_counts_with_and_without_its_prefix() {
        let hash = "ab".repeat(32);
        let policy = |prefix: &str| {
            let (root, list) = ("insecure_simulator_root", "compose_hashes");
            let text = format!("{root} = \"{prefix}{hash}\"\n{list} = [\"{prefix}{hash}\"]");
            Policy::from_toml(&text)
        };
        assert_eq!(policy("0x"), policy(""));
        assert_eq!(policy("0x").unwrap().compose_hashes, [[0xab; 32]]);
        assert!(policy("0x0x").is_err());
    }
}
