//! Chooses the options of guard or the sidecar. The user's come first, then those of an earlier output, and then the
//! deployment's.

use super::{losses, read_text};
use crate::Published;
use anyhow::{Context, Result, anyhow, ensure};
use synod_attest::policy::follow::read_policy;
use synod_attest::variables::HASHES_OPTION;
use synod_audit::compose::application::client::{self, Client, Flags};
use synod_audit::compose::application::layout::INLINE;
use synod_compose::options::{OPTIONS, Rule, trusted_files};

/// The options in the `guard.flags` of a simulated cluster that do not belong in a measured file.
const LOCAL_ONLY: [&str; 2] = ["dstack-socket", "max-cold-starts"];

pub(super) fn choose(
    folder: &Published,
    words: &[String],
    earlier: Option<&Client>,
    warnings: &mut Vec<String>,
) -> Result<Flags> {
    ensure!(
        !folder.guard_flags.is_empty(),
        "--deployment has no guard.flags yet. Run synod deploy until it finishes, or synod up with --apps"
    );
    let published = folder
        .guard_flags
        .iter()
        .filter(|it| !LOCAL_ONLY.contains(&it.0.as_str()));
    let published =
        Vec::from_iter(published.map(|(name, value)| format!("--{name}={}", value.trim())));
    let (mut flags, given) = (
        client::flags(&published).context("guard.flags")?,
        client::flags(words)?,
    );
    let has_own_policy = given.contains_key("policy");
    flags.extend(given);
    for name in trusted_files() {
        if let Some(Some(value)) = flags.get_mut(name) {
            *value = format!(
                "{INLINE}\n{}\n",
                read_text(&format!("--{name}"), value)?.trim_end()
            );
        }
    }
    let policy = value(&flags, "policy").and_then(|it| it.strip_prefix(INLINE));
    let parsed =
        read_policy(policy.unwrap_or_default()).map_err(|why| anyhow!("the policy: {why}"))?;
    // The endpoints belong to the deployment's policy, and a pinned one refuses them.
    if has_own_policy && parsed.1.is_none() {
        flags.retain(|name, _| !name.starts_with("rpc"));
    }
    if let Some(bucket) = value(&flags, "bucket") {
        bucket
            .parse::<synod_bucket::Location>()
            .map_err(|why| anyhow!("--bucket: {why}"))?;
    }
    // The secret belongs to the application, so it stays with another cluster too.
    if let Some(hashes) = earlier.and_then(|it| it.value(HASHES_OPTION)) {
        set_default(&mut flags, HASHES_OPTION, hashes);
    }
    let is_same = |it: &&Client| {
        ["chain-id", "contract"]
            .iter()
            .all(|name| it.value(name) == value(&flags, name))
    };
    if let Some(earlier) = earlier.filter(is_same) {
        let kept = (OPTIONS.iter().filter(|it| it.has(Rule::Kept)))
            .map(|it| it.name)
            .chain(earlier.has("bucket").then_some("bucket-ca"));
        for (name, value) in kept.filter_map(|name| earlier.flags.get_key_value(name)) {
            flags.entry(name.clone()).or_insert_with(|| value.clone());
        }
    }
    if !flags.contains_key("max-cold-starts") {
        let pinned = parsed.1.is_none().then_some(parsed.0);
        let (cold_starts, recovery) = losses::read(folder, &flags, pinned).unwrap_or_else(|why| {
            warnings.push(unknown_history(&why));
            (0, 0)
        });
        set_default(&mut flags, "max-cold-starts", cold_starts);
        if recovery != 0 {
            set_default(&mut flags, "accept-recovery", recovery);
        }
    }
    set_default(&mut flags, "min-key-epoch", "v0");
    Ok(flags)
}

/// The warning for a cluster that did not answer. It quotes only the error's first line, because the others give advice
/// about options of other commands.
pub(super) fn unknown_history(why: &anyhow::Error) -> String {
    let why = format!("{why:#}");
    let cause = why.lines().next().unwrap_or_default().trim_end_matches('.');
    format!(
        "the cluster did not answer with a verified checkpoint ({cause}), so the file accepts no cold start and no \
         recovery. If it has had any, check that the folder has the current policy.toml, and write a new output with \
         another --out to learn the verified --max-cold-starts and --accept-recovery"
    )
}

/// A warning for each option of the earlier output that is gone or has another value.
pub(super) fn changes(earlier: &Flags, flags: &Flags) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, old) in earlier {
        let shown = match old {
            Some(value) if trusted_files().all(|it| it != name) => format!("--{name}={value}"),
            _ => format!("--{name}"),
        };
        let change = match flags.get(name) {
            Some(new) if new == old => continue,
            Some(_) => "has changed",
            None => "is dropped",
        };
        warnings.push(format!(
            "{shown} of the earlier output {change}. To keep it, pass it again"
        ));
    }
    warnings
}

pub(super) fn value<'a>(flags: &'a Flags, name: &str) -> Option<&'a str> {
    flags.get(name)?.as_deref()
}

pub(super) fn set_default(flags: &mut Flags, name: &str, value: impl ToString) {
    flags
        .entry(name.to_owned())
        .or_insert_with(|| Some(value.to_string()));
}

/// The KMS of the nodes, which is the one whose applications they serve. During a rotation there are two.
pub(super) fn kms_id(folder: &Published) -> Option<String> {
    let text = read_text("policy.toml", &folder.policy()?.to_string_lossy()).ok()?;
    let (rules, ..) = read_policy(&text).ok()?;
    let [provider] = &rules.policy.key_providers[..] else {
        return None;
    };
    let event: serde_json::Value = serde_json::from_str(provider).unwrap_or_default();
    Some(event["id"].as_str().unwrap_or(provider).to_owned())
}
