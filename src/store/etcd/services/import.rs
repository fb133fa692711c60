//! The service through which `synod kv import` copies another store into the shared keyspace.

use super::convert;
use crate::call::{Call, Consistency};
use crate::error::{Error, Result};
use crate::pb;
use crate::pb::import::{Action, ImportRequest, ImportResponse, Phase};
use sha2::{Digest as _, Sha256};
use synod_kv::{Command, ImportPhase, ImportStep, KeyRange, KeyValue, Kv};

/// A page ends with the key at which it reaches either limit. The bytes include the values that are hashed.
const PAGE_KEYS: usize = 2_000;
const PAGE_BYTES: usize = 8 << 20;

pub(crate) async fn import(call: &Call, request: ImportRequest) -> Result<ImportResponse> {
    let log = call.read(Consistency::Linearizable).await?;
    let ImportRequest {
        session,
        number,
        source,
        revision,
        more,
        after,
        ..
    } = request;
    let kvs = request.kvs.into_iter().map(key_value).collect();
    let header = call.header(log.read_local(Kv::revision));
    let response = ImportResponse {
        header,
        ..Default::default()
    };
    let step =
        match Action::from_number(request.action).ok_or(Error::invalid("the action is unknown"))? {
            Action::Status => {
                let Some(status) = log.read_local(Kv::import_status) else {
                    return Ok(response);
                };
                let phase = match status.phase {
                    ImportPhase::Following => Phase::Following,
                    ImportPhase::Finished => Phase::Finished,
                    _ => Phase::Incomplete,
                };
                return Ok(ImportResponse {
                    phase: phase as i32,
                    source: status.source,
                    revision: status.revision,
                    ..response
                });
            }
            Action::List => {
                let kvs = call.scan(log, move |kv| page(kv, &after)).await?;
                return Ok(ImportResponse { kvs, ..response });
            }
            Action::Users => return Ok(log.read_local(|kv| users(call, kv, response))),
            Action::Open => ImportStep::Open { source, revision },
            Action::Rebase => ImportStep::Rebase { revision },
            Action::Load => ImportStep::Load { kvs, more },
            Action::Replay => ImportStep::Replay { kvs, more },
            Action::Leases => {
                ImportStep::Leases(request.leases.iter().map(|it| (it.id, it.ttl)).collect())
            }
            Action::Finish => ImportStep::Finish,
            Action::Abort => ImportStep::Abort,
        };
    call.write(Command::Import {
        session,
        number,
        step,
    })
    .await?;
    Ok(response)
}

fn users(call: &Call, store: &Kv, response: ImportResponse) -> ImportResponse {
    let (caller, mut without_password) = (call.access.identity(), store.auth().users());
    without_password.retain(|name| store.auth().stored_password(name).is_none());
    ImportResponse {
        is_limited: caller.is_some(),
        caller: caller.map_or("", |it| it.name()).to_owned(),
        without_password,
        ..response
    }
}

fn key_value(from: pb::KeyValue) -> KeyValue {
    let mut kv = KeyValue::default();
    (kv.key, kv.value, kv.lease) = (from.key, from.value, from.lease);
    (kv.create_revision, kv.mod_revision, kv.version) =
        (from.create_revision, from.mod_revision, from.version);
    kv
}

fn page(store: &Kv, after: &[u8]) -> Vec<pb::KeyValue> {
    let (mut page, mut bytes) = (Vec::new(), 0);
    for mut kv in store
        .imported(&KeyRange::new([after, &[0]].concat(), vec![0]))
        .take(PAGE_KEYS)
    {
        bytes += kv.key.len() + kv.value.len();
        kv.value = Sha256::digest(&kv.value).to_vec().into();
        page.push(convert::key_value(kv));
        if bytes >= PAGE_BYTES {
            break;
        }
    }
    page
}
