//! A replicated name registry with compare-and-set ownership. docs/store/state-machine.md walks through it.
//!
//! `cargo run --example registry -- up` starts it as a cluster of three attested nodes on the simulator.

use axum::Json;
use axum::extract::Path;
use axum::http::{Method, StatusCode};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::process::ExitCode;
use synod_api::problem::Problem;
use synod_log::{Context, StateMachine};
use synod_node::Extension;
use synod_node::http::{Replicated, Route};

const NAMES_MAX: usize = 100_000;
/// Bytes of a name, and of an owner.
const TEXT_LEN_MAX: usize = 255;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Registry {
    names: BTreeMap<String, Record>,
    /// Rises with every change, so a version is never reused and can serve as a fencing token.
    version: u64,
}

/// The default is the record of a free name.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Record {
    owner: Option<String>,
    version: u64,
    since_ms: u64,
}

/// Sets the owner of a name if its version is still `if_version`. A null owner frees the name.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Update {
    // Makes the field required, so that forgetting it does not free the name.
    #[serde(deserialize_with = "Option::deserialize")]
    owner: Option<String>,
    #[serde(default)]
    if_version: u64,
}

#[derive(Serialize, Deserialize)]
enum Outcome {
    Updated(Record),
    Conflict(Record),
    Full,
}

impl Registry {
    fn get(&self, name: &str) -> Record {
        self.names.get(name).cloned().unwrap_or_default()
    }
}

impl StateMachine for Registry {
    const NAME: &'static str = "registry";
    const TAG: u8 = 128;

    type Command = (String, Update);
    type Response = Outcome;
    type Snapshot = Self;

    fn validate((name, update): &Self::Command) -> Result<(), &'static str> {
        let mut texts = update.owner.iter().chain([name]);
        match texts.all(|text| (1..=TEXT_LEN_MAX).contains(&text.len())) {
            true => Ok(()),
            false => Err("A name and an owner must have 1 to 255 bytes."),
        }
    }

    fn apply(&mut self, context: &mut Context, (name, update): Self::Command) -> Outcome {
        let current = self.get(&name);
        if current.version != update.if_version {
            return Outcome::Conflict(current);
        }
        if update.owner.is_none() {
            self.names.remove(&name);
            return Outcome::Updated(Record::default());
        }
        if current.owner.is_none() && self.names.len() >= NAMES_MAX {
            return Outcome::Full;
        }
        self.version += 1;
        let record = Record {
            owner: update.owner,
            version: self.version,
            since_ms: context.time_ms(),
        };
        self.names.insert(name, record.clone());
        Outcome::Updated(record)
    }

    fn size_bytes(&self) -> u64 {
        // A typical name, owner, version and time.
        64 * self.names.len() as u64
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Result<Self, &'static str> {
        Ok(snapshot)
    }
}

async fn look_up(
    registry: Replicated<Registry>,
    Path(name): Path<String>,
) -> Result<Json<Record>, Problem> {
    Ok(Json(registry.read(|state| state.get(&name)).await?))
}

async fn update(
    registry: Replicated<Registry>,
    Path(name): Path<String>,
    Json(update): Json<Update>,
) -> axum::response::Result<(StatusCode, Json<Record>)> {
    let command = (name, update);
    Registry::validate(&command).map_err(|why| (StatusCode::BAD_REQUEST, why))?;
    match registry.submit(command).await? {
        Outcome::Updated(record) => Ok((StatusCode::OK, Json(record))),
        Outcome::Conflict(record) => Ok((StatusCode::CONFLICT, Json(record))),
        Outcome::Full => Err((StatusCode::INSUFFICIENT_STORAGE, "The registry is full.").into()),
    }
}

fn main() -> ExitCode {
    let extension = Extension::default()
        .state_machine::<Registry>()
        .route(Route::replicated(Method::GET, "/names/{name}", look_up))
        .route(Route::replicated(Method::PUT, "/names/{name}", update));
    synod_cli::main_with(extension)
}
