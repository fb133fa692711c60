//! `GET /apps` lists the contract owner's decisions about applications, and `POST /apps` records one.
//!
//! Anybody may submit a decision, because it counts only with the owner's signature.

use super::counter::sessions::failure;
use super::prelude::*;
use crate::http::node::read_failure;
use crate::lock;
use synod_agent::KeyEpoch;
use synod_api::errors::{APP_DECISION_REFUSED, BAD_APP_DECISION, NOT_THE_OWNER};
use synod_api::types::{AppDecision, Apps};
use synod_chain::ChainError;
use synod_kv::{Admission, NamespaceCommand, Namespaces};
use synod_log::Handle;
use synod_net::certificate::AppPolicy;
use synod_wire::Address;
use synod_wire::ballot::Domain;
use synod_wire::key::{message_digest, signer};
use tokio::time::Instant;

const READ_WITHIN: Duration = Duration::from_secs(5);
/// Wrong signatures from other machines cost at most one look at the chain in this time.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The namespaces, with every decision that was acknowledged so far.
pub(super) async fn current(node: &NodeBackend) -> Result<Handle<Namespaces>, Problem> {
    node.readable().map_err(|why| not_now(why, RETRY_AFTER_S))?;
    let log = node
        .replica()
        .ok_or_else(|| not_now("this node is starting", RETRY_AFTER_S))?;
    let current = log.read_barrier(None, READ_WITHIN).await;
    current.map_err(|why| not_now(read_failure(why), RETRY_AFTER_S))?;
    Ok(log.handle())
}

pub(in crate::http) fn refused(why: &str) -> Problem {
    Problem::of(&APP_DECISION_REFUSED).detail(why.trim_start_matches("synod: "))
}

fn describe(app: Address, admission: &Admission) -> AppDecision {
    let mut decision = AppDecision::default();
    decision.app = app.to_string();
    decision.number = admission.number;
    decision.admitted = admission.is_admitted;
    decision.quota_bytes = admission.quota_bytes;
    decision.min_key_epoch = admission
        .min_key_epoch
        .map(|(root, app)| KeyEpoch::V1 { root, app }.to_string());
    decision.kms.clone_from(&admission.kms);
    decision.signature = format!("0x{}", hex::encode(&admission.signature));
    decision
}

pub(super) async fn list(Node(node): Node) -> Result<Json<Apps>, Problem> {
    let mut apps = Apps::default();
    let policy = node.app_policy.get().and_then(Option::as_ref);
    let roots = policy.and_then(|it| it.roots_of(AppPolicy::DEFAULT_KMS));
    apps.default_kms_roots = roots.map_or(0, |it| it.len() as u64);
    current(&node).await?.read_local(|all| {
        (apps.default_quota_bytes, apps.total_quota_bytes) =
            (all.app_quota_bytes(), all.quota_bytes());
        apps.apps = all
            .admissions()
            .map(|(app, it)| describe(app, it))
            .collect();
    });
    Ok(Json(apps))
}

pub(super) async fn decide(
    node: Result<Node, Problem>,
    Extension(client): Extension<Client>,
    body: Bytes,
) -> Result<Json<AppDecision>, Problem> {
    let (app, mut admission) = parse(&body).map_err(|why| {
        Problem::of(&BAD_APP_DECISION).detail(format!("{why}. Nothing was changed."))
    })?;
    let Node(node) = node?;
    let log = current(&node).await?;
    let (last, total_bytes) =
        log.read_local(|all| (all.admission(app).cloned(), all.quota_bytes()));
    if !admission.is_admitted {
        admission.kms = last.as_ref().and_then(|it| it.kms.clone());
    }
    let decision = describe(app, &admission);
    if last.as_ref() == Some(&admission) {
        return Ok(Json(decision));
    }
    if admission.min_key_epoch.is_none()
        && last.as_ref().is_some_and(|it| it.min_key_epoch.is_some())
    {
        return Err(refused(
            "This application has a minimum key epoch. Pass --min-key-epoch to keep or change it.",
        ));
    }
    if let Some(min) = admission.min_key_epoch.filter(|_| admission.is_admitted) {
        (node.app_epochs.check_minimum(app, min)).map_err(|why| refused(&why))?;
    }
    check_kms(&node, &admission, last.as_ref())?;
    if !admission.follows(last.as_ref()) {
        return Err(refused(synod_kv::Error::DecisionOutOfOrder.message()));
    }
    if admission.is_admitted && admission.quota_bytes > Some(total_bytes) {
        return Err(refused(&format!(
            "All applications together have {} MiB. Choose a smaller quota, or raise the total with synod app quotas --kv-all-apps-quota.",
            total_bytes >> 20
        )));
    }
    check_signature(
        &node,
        &client,
        |it| decision.message(it),
        &admission.signature,
    )
    .await?;
    let command = match admission.kms.take() {
        Some(kms) => NamespaceCommand::DecideWithKms(app, admission, kms),
        None => NamespaceCommand::Decide(app, admission),
    };
    let applied = log.submit(command).await;
    applied
        .map_err(failure)?
        .map_err(|why| refused(why.message()))?;
    Ok(Json(decision))
}

/// Refuses an admission that would lock the application out, or give its data to another KMS by omission.
fn check_kms(
    node: &NodeBackend,
    admission: &Admission,
    last: Option<&Admission>,
) -> Result<(), Problem> {
    if !admission.is_admitted {
        return Ok(());
    }
    if admission.kms.is_none() && last.is_some_and(|it| it.kms.is_some()) {
        return Err(refused(
            "This application's last admission names its KMS. Pass --kms to keep or change it.",
        ));
    }
    let name = admission.kms.as_deref().unwrap_or(AppPolicy::DEFAULT_KMS);
    let policy = node.app_policy.get().and_then(Option::as_ref);
    // An owner may admit applications before the nodes have any root.
    match policy.map_or(admission.kms.is_none(), |it| it.roots_of(name).is_some()) {
        true => Ok(()),
        false => Err(refused(
            "This node has no root of that KMS. Pass --kms with a name from its --app-kms-roots, or add NAME=HASH there.",
        )),
    }
}

/// The owner is read anew each time, so that a former one has no say.
pub(super) async fn check_signature(
    node: &NodeBackend,
    client: &Client,
    message: impl FnOnce(Domain) -> String,
    signature: &[u8],
) -> Result<(), Problem> {
    let chain = node
        .chain
        .get()
        .ok_or_else(|| not_now("this node is starting", RETRY_AFTER_S))?;
    let message = message(chain.domain());
    let digest = message_digest(message.as_bytes());
    let key = signer(&digest, signature);
    {
        let mut check = lock(&node.owner_check);
        let is_likely = client.is_local() || key.is_some() && key == check.owner;
        if !is_likely
            && check
                .unconfirmed_at
                .is_some_and(|at| at.elapsed() < CHECK_INTERVAL)
        {
            return Err(not_now(
                "This node has just checked another signature. Try again, or use another node.",
                CHECK_INTERVAL.as_secs(),
            ));
        }
        check.unconfirmed_at = Some(Instant::now());
    }
    let unread = |why: ChainError| not_now(why.public_text(), RETRY_AFTER_S);
    let owner = chain.owner().await.map_err(unread)?;
    lock(&node.owner_check).owner = Some(owner);
    if !chain
        .signed_by(owner, digest, signature)
        .await
        .map_err(unread)?
    {
        return Err(Problem::of(&NOT_THE_OWNER).detail(format!(
            "The contract's owner, {owner}, must sign this line: {message}"
        )));
    }
    lock(&node.owner_check).unconfirmed_at = None;
    Ok(())
}

pub(super) fn parse_signature(body: &Object<'_>) -> Result<Vec<u8>, String> {
    let signature = body.required("signature")?;
    let bytes = hex::decode(synod_input::word(&signature.string()?).trim_start_matches("0x")).ok();
    let bytes = bytes.filter(|it| it.len() <= Admission::SIGNATURE_LEN_MAX);
    bytes.ok_or_else(|| signature.invalid("not a signature in hex"))
}

fn parse(body: &[u8]) -> Result<(Address, Admission), String> {
    let text = decode(body)?;
    let body = Object::parse(
        &text,
        &[
            "app",
            "number",
            "admitted",
            "quota_bytes",
            "min_key_epoch",
            "kms",
            "signature",
        ],
    )?;
    let app = body.required("app")?;
    synod_input::checksum(&app.string()?).map_err(|why| app.invalid(why))?;
    let id = synod_input::word(&app.string()?).parse();
    let mut admission = Admission::default();
    admission.number = body.required("number")?.integer()?;
    admission.is_admitted = body.required("admitted")?.boolean()?;
    admission.quota_bytes = body
        .non_null("quota_bytes")
        .map(Field::integer)
        .transpose()?;
    if let Some(epoch) = body.non_null("min_key_epoch") {
        let Ok(KeyEpoch::V1 { root, app }) = epoch.string()?.parse() else {
            return Err(epoch.invalid("not a key epoch such as \"1.0\""));
        };
        admission.min_key_epoch = Some((root, app));
    }
    if let Some(kms) = body.non_null("kms") {
        admission.kms = Some(synod_input::word(&kms.string()?));
    }
    admission.signature = parse_signature(&body)?;
    Ok((
        id.map_err(|_| app.invalid("not 20 bytes in hex"))?,
        admission,
    ))
}
