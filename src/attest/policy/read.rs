//! Reads a policy from TOML, in the forms that people write.
//!
//! A tolerated form never loosens the policy: an unknown key, a key given twice and an empty string are errors.

use super::delay::ContractRule;
use super::{ClientPolicy, Measured, NodePolicy, Policy, PolicyRefused, STATUSES};
use crate::text::printable;
use std::collections::BTreeSet;
use toml::{Table, Value};

/// The header under which a node's configuration holds its policy.
const HEADER: &str = "policy";

type Setter = fn(&mut Policy, &Value) -> Result<(), String>;

#[rustfmt::skip]
const FIELDS: [(&str, Setter); 17] = [
    ("insecure_simulator_root", |p, v| bytes(v).map(|v| p.insecure_simulator_root = Some(v))),
    ("insecure_development_image", |p, v| boolean(v).map(|v| p.insecure_development_image = v)),
    ("same_as_own", |p, v| boolean(v).map(|v| p.same_as_own = v)),
    ("compose_hashes", |p, v| hashes(v).map(|v| p.compose_hashes = v)),
    ("measurements", |p, v| measurements(v).map(|v| p.measurements = v)),
    ("os_image_hashes", |p, v| hashes(v).map(|v| p.os_image_hashes = v)),
    ("app_ids", |p, v| hashes(v).map(|v| p.app_ids = v)),
    ("key_providers", |p, v| strings(v).map(|v| p.key_providers = v)),
    ("kms_root", |p, v| bytes(v).map(|v| p.kms_root = Some(v))),
    ("tcb_statuses", |p, v| words(v).map(|v| p.tcb_statuses = v)),
    ("out_of_date_grace_s", |p, v| seconds(v).map(|v| p.out_of_date_grace_s = v)),
    ("refused_advisories", |p, v| advisories(v).map(|v| p.refused_advisories = v)),
    ("min_evaluation_number", |p, v| number(v).map(|v| p.min_evaluation_number = v)),
    ("ppid_hashes", |p, v| hashes(v).map(|v| p.ppid_hashes = v)),
    ("require_mr_config_id", |p, v| boolean(v).map(|v| p.require_mr_config_id = v)),
    ("max_age_s", |p, v| seconds(v).map(|v| p.max_age_s = v)),
    ("verdict_lifetime_s", |p, v| seconds(v).map(|v| p.verdict_lifetime_s = v)),
];

// These keys are not fields of `Policy`.
const CONTRACT_DELAY: &str = "contract_delay_s";
const SIGNER_QUORUM: &str = "signer_quorum";
const FOLLOW: &str = "follow_from_block";
const SURVIVE: &str = "survive_compromised_node";
const ONLY_GUARD: &str = "survive_compromised_node works only in guard and the sidecar. Elsewhere, list each voter's \
    processor in ppid_hashes and set signer_quorum, as the policy.toml of `synod deploy` does";
const ONLY_FOLLOWERS: &str = "follow_from_block works only in guard and the sidecar. Use a policy that lists its \
    hashes, such as the policy.toml of `synod deploy`";

const REGISTERS: [&str; 4] = ["mrtd", "rtmr0", "rtmr1", "rtmr2"];

/// Every key of a file. A reader that cannot apply one fails, rather than dropping the rule.
pub(super) struct Parsed {
    pub(super) node: NodePolicy,
    signer_quorum: Option<usize>,
    pub(super) follow_from_block: Option<u64>,
    pub(super) survive_compromised_node: bool,
}

impl Parsed {
    pub(super) fn for_node(self) -> Result<NodePolicy, PolicyRefused> {
        match self.signer_quorum {
            _ if self.follow_from_block.is_some() => Err(PolicyRefused::Toml(ONLY_FOLLOWERS.into())),
            _ if self.survive_compromised_node => Err(PolicyRefused::Toml(ONLY_GUARD.into())),
            None => Ok(self.node),
            Some(_) => Err(PolicyRefused::Toml(
                "signer_quorum works only in a client. Remove it from a node's policy; in Rust, read the file with \
                 ClientPolicy"
                    .to_owned(),
            )),
        }
    }

    pub(super) fn for_client(self) -> Result<ClientPolicy, PolicyRefused> {
        if self.follow_from_block.is_some() {
            return Err(PolicyRefused::Toml(ONLY_FOLLOWERS.into()));
        }
        if self.survive_compromised_node {
            return Err(PolicyRefused::Toml(ONLY_GUARD.into()));
        }
        let (policy, signer_quorum) = (self.node.without_chain()?, self.signer_quorum);
        let listed = BTreeSet::from_iter(&policy.ppid_hashes).len();
        if let Some(quorum) = signer_quorum.filter(|quorum| (1..*quorum).contains(&listed)) {
            return Err(PolicyRefused::Toml(format!(
                "signer_quorum needs {quorum} different processors, but ppid_hashes lists {listed}. List each voter's"
            )));
        }
        Ok(ClientPolicy {
            policy,
            signer_quorum,
            survive_compromised_node: false,
        })
    }
}

pub(super) fn file(text: &str) -> Result<Policy, PolicyRefused> {
    node_file(text)?.without_chain()
}

pub(super) fn node_file(text: &str) -> Result<NodePolicy, PolicyRefused> {
    any_file(text)?.for_node()
}

pub(super) fn any_file(text: &str) -> Result<Parsed, PolicyRefused> {
    let text = synod_input::text(text.as_bytes());
    let text = text.map_err(|why| PolicyRefused::Toml(why.to_string()))?;
    let top: Table = text.parse().map_err(|why| syntax(&text, &why))?;
    let entries = top.iter().flat_map(|(key, value)| match value {
        Value::Table(inner) if synod_input::key(key) == HEADER => inner.iter().collect(),
        _ => vec![(key, value)],
    });
    policy(entries)
}

pub(super) fn policy<'a>(
    entries: impl Iterator<Item = (&'a String, &'a Value)>,
) -> Result<Parsed, PolicyRefused> {
    let names = names();
    let (mut policy, mut contract, mut signer_quorum) = (Policy::default(), None, None);
    let (mut seen, mut follow_from_block, mut survives) = (BTreeSet::new(), None, false);
    for (key, value) in entries {
        let index = find(key, &names, &mut seen).map_err(PolicyRefused::Toml)?;
        let set = match FIELDS.get(index) {
            Some((_, set)) => set(&mut policy, value),
            None if names[index] == SIGNER_QUORUM => {
                quorum(value).map(|it| signer_quorum = Some(it))
            }
            None if names[index] == FOLLOW => integer(value).map(|it| follow_from_block = Some(it)),
            None if names[index] == SURVIVE => boolean(value).map(|it| survives = it),
            None => contract_rule(value).map(|rule| contract = Some(rule)),
        };
        set.map_err(|why| PolicyRefused::Toml(format!("{}: {why}", names[index])))?;
    }
    for status in &mut policy.tcb_statuses {
        *status = tcb_status(status)?.to_owned();
    }
    let node = NodePolicy { policy, contract };
    Ok(Parsed {
        node,
        signer_quorum,
        follow_from_block,
        survive_compromised_node: survives,
    })
}

fn names() -> Vec<&'static str> {
    let fields = FIELDS.iter().map(|(name, _)| *name);
    fields
        .chain([CONTRACT_DELAY, SIGNER_QUORUM, FOLLOW, SURVIVE])
        .collect()
}

fn quorum(value: &Value) -> Result<usize, String> {
    match number(value)? {
        0 => Err("the smallest value is 1".to_owned()),
        quorum => Ok(quorum as usize),
    }
}

fn contract_rule(value: &Value) -> Result<ContractRule, String> {
    ContractRule::new(seconds(value)?).ok_or_else(|| "the longest delay is 30d".to_owned())
}

/// The index of `key` among `names`, if it was not `seen` before.
fn find(key: &str, names: &[&str], seen: &mut BTreeSet<usize>) -> Result<usize, String> {
    let Some(index) = names.iter().position(|name| same_key(name, key)) else {
        let hint = synod_input::suggest(key, names.iter().copied());
        let hint = hint.map_or_else(String::new, |name| format!(" (did you mean `{name}`?)"));
        return Err(format!(
            "unknown field `{}`{hint}; the fields are {}",
            printable(key),
            names.join(", ")
        ));
    };
    match seen.insert(index) {
        true => Ok(index),
        false => Err(format!("{} is set twice; remove one of them", names[index])),
    }
}

fn same_key(a: &str, b: &str) -> bool {
    synod_input::key(a) == synod_input::key(b)
}

/// Intel's spelling of a status, which the appraisal compares exactly.
fn tcb_status(text: &str) -> Result<&'static str, PolicyRefused> {
    let letters = synod_input::key(text).replace(['-', ' '], "");
    let mut known = STATUSES.into_iter();
    let status = known.find(|status| status.eq_ignore_ascii_case(&letters));
    status.ok_or_else(|| PolicyRefused::Status {
        found: text.to_owned(),
    })
}

fn measurements(value: &Value) -> Result<Vec<Measured>, String> {
    let table = |value: &Value| match value {
        Value::Table(table) => measured(table),
        other => Err(wrong_type(other, "a [[measurements]] table")),
    };
    items(value).iter().map(table).collect()
}

pub(super) fn measured(table: &Table) -> Result<Measured, String> {
    let misplaced = |key: &&String| names().iter().any(|name| same_key(name, key));
    if let Some(key) = table.keys().find(misplaced) {
        return Err(format!(
            "{} is below a [[measurements]] header, so it belongs to that table; move it above the first table",
            printable(key)
        ));
    }
    let mut registers = [None; 4];
    let mut seen = BTreeSet::new();
    for (key, value) in table {
        let index = find(key, &REGISTERS, &mut seen)?;
        let register = bytes(value).map_err(|why| format!("{}: {why}", REGISTERS[index]))?;
        registers[index] = Some(register);
    }
    let [mrtd, rtmr0, rtmr1, rtmr2] = registers;
    let missing = |name| format!("{name} is missing; each table needs mrtd, rtmr1 and rtmr2");
    Ok(Measured {
        mrtd: mrtd.ok_or_else(|| missing("mrtd"))?,
        rtmr0,
        rtmr1: rtmr1.ok_or_else(|| missing("rtmr1"))?,
        rtmr2: rtmr2.ok_or_else(|| missing("rtmr2"))?,
    })
}

/// A single value stands for a list of one.
fn items(value: &Value) -> &[Value] {
    match value {
        Value::Array(items) => items,
        single => std::slice::from_ref(single),
    }
}

fn string(value: &Value) -> Result<&str, String> {
    value
        .as_str()
        .ok_or_else(|| wrong_type(value, "the value in quotes"))
}

/// Unchanged, because they are compared byte for byte.
fn strings(value: &Value) -> Result<Vec<String>, String> {
    let owned = |item| string(item).map(str::to_owned);
    items(value).iter().map(owned).collect()
}

/// An array, or one string with commas. A blank string is an error: it is usually an unset template variable, and an
/// empty `ppid_hashes` or `refused_advisories` turns that check off.
fn words(value: &Value) -> Result<Vec<String>, String> {
    let mut words = Vec::new();
    for item in items(value) {
        let listed = synod_input::list(string(item)?);
        if listed.is_empty() {
            return Err("the string is empty; write a value, or [] for an empty list".to_owned());
        }
        words.extend(listed.into_iter().map(str::to_owned));
    }
    Ok(words)
}

/// Release 0.1.0 accepted a blank entry in this array, so it still counts as no advisory.
fn advisories(value: &Value) -> Result<Vec<String>, String> {
    if !value.is_array() {
        return words(value);
    }
    let entries = strings(value)?;
    let listed = entries.iter().flat_map(|entry| synod_input::list(entry));
    Ok(listed.map(str::to_owned).collect())
}

fn hashes<const N: usize>(value: &Value) -> Result<Vec<[u8; N]>, String> {
    words(value)?.iter().map(|text| from_hex(text)).collect()
}

fn bytes<const N: usize>(value: &Value) -> Result<[u8; N], String> {
    from_hex(string(value)?)
}

fn from_hex<const N: usize>(text: &str) -> Result<[u8; N], String> {
    let word = synod_input::word(text);
    let mut bytes = [0; N];
    match hex::decode_to_slice(word.strip_prefix("0x").unwrap_or(&word), &mut bytes) {
        Ok(()) => Ok(bytes),
        Err(_) => Err(format!(
            "\"{}\" is not {N} bytes of hex ({} digits)",
            printable(text),
            2 * N
        )),
    }
}

/// A string, number or boolean as text.
fn scalar(value: &Value) -> Result<String, String> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Integer(number) => Ok(number.to_string()),
        Value::Boolean(flag) => Ok(flag.to_string()),
        // TOML reads 1.000 as one, where its author may mean a thousand.
        other => Err(wrong_type(other, "one whole number, boolean or string")),
    }
}

fn boolean(value: &Value) -> Result<bool, String> {
    synod_input::boolean(&scalar(value)?).map_err(|why| why.to_string())
}

fn integer(value: &Value) -> Result<u64, String> {
    synod_input::integer(&scalar(value)?).map_err(|why| why.to_string())
}

fn number(value: &Value) -> Result<u32, String> {
    u32::try_from(integer(value)?).map_err(|_| format!("the largest value is {}", u32::MAX))
}

fn seconds(value: &Value) -> Result<u64, String> {
    let text = scalar(value)?;
    let duration = match synod_input::integer(&text) {
        Ok(seconds) => return Ok(seconds),
        Err(synod_input::Error::Integer) => synod_input::duration(&text),
        Err(why) => Err(why),
    };
    let duration = duration.map_err(|why| why.to_string())?;
    match duration.subsec_nanos() {
        0 => Ok(duration.as_secs()),
        _ => Err("the duration must be a whole number of seconds".to_owned()),
    }
}

fn wrong_type(value: &Value, wanted: &str) -> String {
    format!(
        "a TOML {} is not valid here; write {wanted}",
        value.type_str()
    )
}

/// A TOML syntax error on one line, with the key that it belongs to.
fn syntax(text: &str, why: &toml::de::Error) -> PolicyRefused {
    let mut message = printable(&why.message().trim().replace('\n', " "));
    if message.contains("overflow") {
        message += "; put hex values in quotes";
    }
    if let Some(span) = why.span() {
        if let Some(key) = key_at(text, span.start) {
            message = format!("{}: {message}", printable(key));
        }
        let before = text.get(..span.start).unwrap_or(text);
        message += &format!(" (line {})", before.matches('\n').count() + 1);
    }
    PolicyRefused::Toml(message)
}

/// The last key on or before the line of this offset. A value may span several lines.
fn key_at(text: &str, offset: usize) -> Option<&str> {
    let rest = text.get(offset..)?;
    let end = rest.find('\n').map_or(text.len(), |more| offset + more);
    let mut lines = text.get(..end)?.lines().rev();
    lines.find_map(|line| {
        let (key, _) = line.split_once('=')?;
        let key = key.trim();
        let is_bare = |c: char| c.is_ascii_alphanumeric() || "_-".contains(c);
        (!key.is_empty() && key.chars().all(is_bare)).then_some(key)
    })
}

#[cfg(test)]
mod tests;
