//! Runs the prompt's `put`, `get` and `del` on the shared keyspace.

use super::words::StoreCommand;
use synod_api::client::{Client, ErrorKind};
use synod_command::gateway::{Error, Gateway};
use synod_command::keys::Keys;
use synod_command::output::escaped;
use synod_etcd::pb;

const LISTED_KEYS_MAX: i64 = 100;

/// Returns the text to show.
pub(super) async fn run(api: Client, command: StoreCommand) -> anyhow::Result<String> {
    let gateway = Gateway::new(api);
    let result = match command {
        StoreCommand::Put { key, value } => gateway
            .put(key.into(), value.into())
            .await
            .map(|(_, summary)| summary),
        StoreCommand::Get(keys) => get(&gateway, &keys).await,
        StoreCommand::Delete(keys) => gateway.delete(&keys).await.map(|(_, summary)| summary),
    };
    result.map_err(|why| match why {
        Error::Transport(why)
            if matches!(
                why.kind,
                ErrorKind::Timeout { write: true, .. } | ErrorKind::Disconnected { write: true }
            ) =>
        {
            anyhow::anyhow!(
                "The node did not answer, but the write may have taken effect. Check with get."
            )
        }
        // The prompt explains these, because it knows whether the node runs.
        Error::Transport(why) => why.into(),
        why => anyhow::anyhow!("Error: {why}"),
    })
}

async fn get(gateway: &Gateway, keys: &Keys) -> Result<String, Error> {
    let (key, range_end) = keys.bounds();
    let request = pb::RangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        limit: LISTED_KEYS_MAX,
        ..Default::default()
    };
    let found = gateway.range(&request).await?;
    let name = escaped(&keys.key);
    Ok(match (&found.kvs[..], keys.is_prefix) {
        ([], true) => format!("No key starts with \"{name}\"."),
        ([], false) => format!(
            "The key \"{name}\" does not exist. Add --prefix for all keys that start with it."
        ),
        ([entry], false) if entry.value.is_empty() => "(empty value)".to_owned(),
        ([entry], false) => {
            Vec::from_iter(entry.value.split(|byte| *byte == b'\n').map(escaped)).join("\n")
        }
        (entries, _) => {
            let lines = entries
                .iter()
                .map(|it| format!("{} = {}", escaped(&it.key), escaped(&it.value)));
            let more = format!(
                "({} of {} keys; synod kv get prints all)",
                entries.len(),
                found.count
            );
            Vec::from_iter(lines.chain(found.more.then_some(more))).join("\n")
        }
    })
}
