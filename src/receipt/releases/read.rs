//! Reads a list of releases from TOML. As in a policy file, nothing is ignored, so that no mistake can loosen it.

use super::{Release, Releases};
use std::collections::{BTreeMap, BTreeSet};
use synod_attest::{Policy, date};
use toml::{Table, Value};

const RELEASE: &str = "release";
const STRUCK_OUT: &str = "struck-out";
const DAY_S: u64 = 86_400;

pub(super) fn has_own_key(text: &str) -> bool {
    text.lines().any(|line| {
        let key = line.split(['=', ']']).next().unwrap_or_default();
        let key = synod_input::key(key.trim_start().trim_start_matches('['));
        [RELEASE, STRUCK_OUT].contains(&key.as_str())
    })
}

pub(super) fn file(text: &str) -> Result<Releases, String> {
    let text = synod_input::text(text.as_bytes()).map_err(|why| why.to_string())?;
    let top: Table = text.parse().map_err(|why: toml::de::Error| {
        let before = why.span().and_then(|span| text.get(..span.start));
        let line = before.unwrap_or_default().matches('\n').count() + 1;
        format!(
            "line {line}: this is not valid TOML: {}",
            why.message().trim()
        )
    })?;
    let (mut releases, mut struck_out) = (Vec::new(), BTreeSet::new());
    for (key, value) in by_key(top)? {
        match (key.as_str(), value) {
            (STRUCK_OUT, value) => struck_out.extend(hashes(&value)?),
            (RELEASE, Value::Array(tables)) => {
                for (number, table) in (1..).zip(tables) {
                    let release = release(table, &mut struck_out);
                    releases.push(release.map_err(|why| format!("release {number}: {why}"))?);
                }
            }
            _ => {
                return Err(format!(
                    "{key:?} belongs to no release. Put it below a [[release]] header"
                ));
            }
        }
    }
    if releases.is_empty() {
        return Err("the file has no [[release]] table".to_owned());
    }
    let lists = |it: &Release, hash| {
        let policy = &it.policy;
        let lists = [
            &policy.compose_hashes,
            &policy.os_image_hashes,
            &policy.ppid_hashes,
        ];
        lists.iter().any(|list| list.contains(hash))
    };
    let is_unknown = |hash| !releases.iter().any(|it| lists(it, hash));
    // A mistyped hash would strike out nothing.
    if let Some(hash) = struck_out.iter().find(|hash| is_unknown(*hash)) {
        return Err(format!(
            "struck_out: no release lists {}. Copy the hash from compose_hashes, os_image_hashes or ppid_hashes",
            hex::encode(hash)
        ));
    }
    Ok(Releases {
        releases,
        struck_out,
        current_at: None,
    })
}

fn by_key(table: Table) -> Result<BTreeMap<String, Value>, String> {
    let mut entries = BTreeMap::new();
    for (key, value) in table {
        if entries.insert(synod_input::key(&key), value).is_some() {
            return Err(format!("{key:?} is set twice. Remove one of them"));
        }
    }
    Ok(entries)
}

/// A `struck_out` that is appended to the file lands in its last table. It applies to every release from there too.
fn release(table: Value, struck_out: &mut BTreeSet<[u8; 32]>) -> Result<Release, String> {
    let Value::Table(table) = table else {
        return Err("write it as a [[release]] table".to_owned());
    };
    let mut entries = by_key(table)?;
    if let Some(value) = entries.remove(STRUCK_OUT) {
        struck_out.extend(hashes(&value)?);
    }
    let mut take = |key: &str| {
        let value = entries.remove(key);
        value.ok_or_else(|| format!("`{key}` is missing. Add a time such as 2026-05-14T11:20:00Z"))
    };
    let from = time(&take("from")?, 0).map_err(|why| format!("from: {why}"))?;
    let until = match take("until")? {
        Value::String(word) if synod_input::word(&word) == "open" => None,
        value => Some(time(&value, DAY_S - 1).map_err(|why| format!("until: {why}, or \"open\""))?),
    };
    if until.is_some_and(|until| until < from) {
        return Err("`until` is before `from`. Correct one of them".to_owned());
    }
    let signer_quorum = entries
        .remove("signer-quorum")
        .map(|it| quorum(&it))
        .transpose()?;
    let policy = Policy::read(Table::from_iter(entries)).map_err(|why| why.to_string())?;
    if policy.same_as_own {
        return Err("same_as_own works only inside a node. Remove it".to_owned());
    }
    Ok(Release {
        policy,
        signer_quorum,
        from,
        until,
    })
}

fn quorum(value: &Value) -> Result<usize, String> {
    let number = match value {
        Value::Integer(number) => u64::try_from(*number).ok(),
        Value::String(text) => synod_input::integer(text).ok(),
        _ => None,
    };
    let quorum = number
        .and_then(|it| usize::try_from(it).ok())
        .filter(|it| *it > 0);
    quorum.ok_or_else(|| "signer_quorum: write a whole number, at least 1".to_owned())
}

/// A date without a time means this second of that day.
fn time(value: &Value, second_of_day: u64) -> Result<u64, String> {
    let text = match value {
        Value::Datetime(time) => time.to_string(),
        Value::String(text) => text.trim().to_uppercase(),
        _ => String::new(),
    };
    let text = text.replace(" UTC", "Z").replace(' ', "T");
    let day = || date::parse(&format!("{text}T00:00:00Z")).map(|start| start + second_of_day);
    let time = date::parse(&text)
        .or_else(day)
        .or_else(|| with_offset(&text));
    time.ok_or_else(|| {
        "write a date, or a time with its zone, such as 2026-05-14 or 2026-05-14T11:20:00Z"
            .to_owned()
    })
}

/// `2026-05-14T16:50:00+05:30`.
fn with_offset(text: &str) -> Option<u64> {
    let (local, offset) = text.split_at_checked("2026-05-14T16:50:00".len())?;
    let (sign, offset) = offset.split_at_checked(1)?;
    let local_s = date::parse(&format!("{local}Z"))?;
    let offset_s = date::parse(&format!("1970-01-01T{offset}:00Z"))?;
    match sign {
        "+" => Some(local_s.saturating_sub(offset_s)),
        "-" => Some(local_s + offset_s),
        _ => None,
    }
}

fn hashes(value: &Value) -> Result<Vec<[u8; 32]>, String> {
    let items = value
        .as_array()
        .map_or(std::slice::from_ref(value), Vec::as_slice);
    let hash = |word: &str| {
        let (word, mut hash) = (synod_input::word(word), [0; 32]);
        let digits = word.strip_prefix("0x").unwrap_or(&word);
        hex::decode_to_slice(digits, &mut hash).ok().map(|()| hash)
    };
    let listed = |item: &Value| {
        let words = synod_input::list(item.as_str()?);
        let hashes: Vec<_> = words.into_iter().map(hash).collect::<Option<_>>()?;
        (!hashes.is_empty()).then_some(hashes)
    };
    let lists: Option<Vec<_>> = items.iter().map(listed).collect();
    lists.map(|it| it.concat()).ok_or_else(|| {
        "struck_out: write a list of hashes in quotes, from compose_hashes, os_image_hashes or ppid_hashes".to_owned()
    })
}
