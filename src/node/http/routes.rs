//! The route table. It yields the routers, the access rules, the accepted query parameters, the health-check paths, the
//! route lists in errors, and the OpenAPI document. Each submodule has the handlers for one subject.

mod admission;
pub(super) mod apps;
pub(super) mod attestation;
pub(super) mod backup;
mod backup_check;
mod checkpoint;
mod conditions;
mod console;
mod contradiction;
pub(super) mod counter;
pub(super) mod events;
#[cfg(feature = "demo")]
mod faults;
mod health;
mod leave;
mod ledger;
mod members;
mod membership;
mod metrics;
mod named_counters;
mod node_backend;
mod prelude;
mod probes;
pub(super) mod quotas;
mod reads;
pub(super) mod receipts;
pub(super) mod recovery;
pub(super) mod reference;
mod scheduled_backups;
mod signed;
mod status;
mod trades;
mod undo;
pub(super) mod upgrade;
mod viewer;
mod volumes;

#[cfg(test)]
use {
    super::tests::openapi::{operations::*, parts},
    synod_api::{errors::*, types::*},
};

use crate::http::table::{BuiltIn, Permission, Route, Users};
use axum::handler::Handler;
use axum::http::Method;
use axum::routing::any;

/// A row is `METHOD "path" Permission handler, query parameters => "summary", description;`.
///
/// `Permission + Users` also admits those of etcd's users.
/// A second path after `|` is shown in the route lists. The part after `=>` is compiled only in tests, where it
/// generates `openapi.json`.
macro_rules! routes {
    ($($method:ident $path:literal $(| $listed:literal)? $permission:ident $(+ $users:ident)?
        $handler:path $(, $query:expr)? $(=> $summary:literal, $operation:expr)?;)*) => {
        vec![$(Route {
            $(listed_as: Some($listed),)?
            $(users: Some(Users::$users),)?
            $(query: $query,)?
            $(#[cfg(test)] operation: Some(|| $operation.summary($summary)),)?
            ..Route::built_in(Method::$method, $path, Permission::$permission, BuiltIn(|request, backend| {
                Handler::call($handler, request, backend)
            }))
        }),*]
    };
}

const PROBE: &[&str] = &["verbose", "exclude"];
const READ: &[&str] = &["consistency", "min_index"];
const RECEIPT: &[&str] = &["size", "format"];
const PAGED_READ: &[&str] = &["from", "limit", "consistency", "min_index"];

#[expect(clippy::too_many_lines, reason = "a table")]
pub(super) fn all() -> Vec<Route> {
    let mut all = routes! {
        GET "/" Public console::page => "Web console", text("text/html");
        GET "/status" HealthCheck + Any status::status => "Get the node's status", json::<status::Body>().etag();
        GET "/counter" Protected counter::read, READ => "Read the counter", replicated::<Counter>();
        POST "/increment" Protected counter::increment, &["forward"]
            => "Increment the counter (leader only, unless forwarded)",
            json::<Incremented>().body(parts::increment()).idempotent().sequenced().errors(&[
                BAD_INCREMENT, BAD_KEY, BAD_SESSION, NOT_LEADER, SEQUENCE_TOO_OLD, NO_SESSION,
                KEY_USED, SEQUENCE_USED, NOT_NOW, OUTCOME_UNKNOWN,
            ]);
        GET "/members" Public members::list
            => "List the members and their attestation status", json::<Members>().etag();
        GET "/members/{token}/verdict" Public members::verdict
            => "Get the attestation verdict for a member, with every check",
            json::<MemberVerdict>().errors(&[NO_MEMBER]);
        GET "/members/{token}/evidence" Public attestation::member_evidence, &["session_key"]
            => "Get a member's evidence, with the collateral that this node verified it with",
            evidence().errors(&[NO_EVIDENCE]);
        GET "/members/{token}/contradiction" Public contradiction::show
            => "Get the proof that a member has signed two histories", object().errors(&[NO_EVIDENCE]);
        GET "/admission" Public admission::show
            => "List the compose and image hashes that the contract allows, and what each member runs",
            json::<Admission>();
        GET "/apps" Public apps::list
            => "List the contract owner's decisions about applications", json::<Apps>().errors(&[NOT_NOW]);
        POST "/apps" SelfSigned apps::decide => "Admit or remove an application, with the contract owner's signature",
            json::<AppDecision>().body(parts::app_decision()).errors(&[
                BAD_APP_DECISION, NOT_THE_OWNER, APP_DECISION_REFUSED, NOT_NOW, OUTCOME_UNKNOWN,
            ]);
        GET "/quotas" Public quotas::show
            => "Get the quotas of the key-value store", json::<Quotas>().errors(&[NOT_NOW]);
        POST "/quotas" SelfSigned quotas::decide => "Change the quotas, with the contract owner's signature",
            json::<Quotas>().body(parts::quotas()).errors(&[
                BAD_QUOTAS, NOT_THE_OWNER, QUOTAS_REFUSED, NOT_NOW, OUTCOME_UNKNOWN,
            ]);
        GET "/checkpoint" Public checkpoint::show
            => "Get a checkpoint that a majority has signed: a C2SP note, or JSON with Accept: application/json",
            text_or_object().errors(&[NOT_NOW]);
        GET "/log" Protected counter::log, PAGED_READ
            => "List applied increments, oldest first", replicated::<LogPage>();
        GET "/balances" Protected ledger::balances, READ => "List all members' balances", replicated::<Balances>();
        GET "/trades" Protected ledger::trades, PAGED_READ
            => "List finished trades, oldest first, and pending trades", replicated::<TradesPage>();
        POST "/trades" Protected trades::offer, &["node"] => "Offer one or more trades", trade_offer();
        POST "/trades/{id}/{word}" | "/trades/{id}/accept|reject|cancel" Protected trades::decide, &["node"]
            => "Accept, reject or cancel a pending trade", message().errors(&[NO_ROUTE, NOTHING_SAID, WRONG_NODE]);
        POST "/sessions" Protected counter::sessions::open => "Open a client session",
            json::<Session>().errors(&[BAD_SESSION, TOO_MANY_SESSIONS, NOT_NOW, OUTCOME_UNKNOWN]);
        DELETE "/sessions/{session}" Protected counter::sessions::close => "Close a client session, if it is open",
            message().errors(&[BAD_SESSION, NOT_NOW, OUTCOME_UNKNOWN]);
        GET "/receipts/increments/{value}" ProtectedOrApp + Root receipts::increment, RECEIPT
            => "Get the receipt for an increment", receipt();
        GET "/receipts/trades/{id}" ProtectedOrApp + Root receipts::trade, RECEIPT
            => "Get the receipt for a finished trade", receipt();
        GET "/receipts/revisions/{revision}" Namespaced + Any receipts::revision, RECEIPT
            => "Get the receipt for a key-value write", receipt();
        GET "/receipts/operations/{index}/{position}" Namespaced + Any receipts::operation, RECEIPT
            => "Get the receipt for any operation, such as a named counter's update", receipt();
        POST "/receipts/reads" Namespaced + Any reads::receipt
            => "Read keys, and get a receipt for the result", signed_read();
        POST "/reads" Namespaced + Any reads::read
            => "Read keys, with a proof that a majority has signed", signed_read();
        GET "/counters/{name}" Namespaced named_counters::read, &["nonce"]
            => "Read a named counter", signed_answer(&[404]);
        PUT "/counters/{name}" Namespaced named_counters::create
            => "Create a named counter with the value 0", signed_answer(&[403, 409, 412]).body(parts::counter_create());
        POST "/counters/{name}" Namespaced named_counters::advance => "Advance a named counter from an expected value",
            signed_answer(&[404, 409, 412]).body(parts::counter_advance());
        GET "/volumes" Protected + Root volumes::published
            => "List the volumes that applications have published", object();
        POST "/volumes/commit" App volumes::commit
            => "Write a named counter and its objects atomically (apps only, binary body)", object().errors(VOLUME);
        POST "/volumes/stage" App volumes::stage
            => "Store objects ahead of their commit (apps only, binary body)", object().errors(VOLUME);
        POST "/volumes/list" App volumes::list
            => "List a counter's objects (apps only, binary body)", text("application/octet-stream").errors(VOLUME);
        POST "/volumes/get" App volumes::get
            => "Get a counter's objects (apps only, binary body)", text("application/octet-stream").errors(VOLUME);
        POST "/volumes/anchor" App volumes::anchor::cover, &["index"]
            => "Get the anchored size, and request an anchor for a log index (apps only)", nullable("object").errors(VOLUME);
        GET "/volumes/backup-positions" App volumes::backups::positions
            => "Get the log positions of the retained backups (apps only)", nullable("object").errors(VOLUME);
        GET "/volumes/backups" App volumes::backups::ages
            => "Get the ages of the retained backups (apps only)", nullable("array").errors(VOLUME);
        GET "/clock" Protected ledger::clock, READ => "Get the node's vector clock", replicated::<ClockView>();
        GET "/proofs" Protected ledger::proofs, &["from", "limit"]
            => "List proofs of misbehaviour by members", json::<Proofs>().etag();
        GET "/peers" Protected members::peers => "List the other members' API addresses", json::<Peers>();
        GET "/info" Protected status::info => "Get the node's address and contract", json::<Info>();
        GET "/wallet-info" Protected status::wallet_info
            => "Get the node's wallet address and key derivation path", json::<WalletInfo>();
        GET "/health" HealthCheck probes::health, &["serializable", "exclude"]
            => "Liveness check, or etcd's health check if there is a parameter",
            json::<probes::Health>().or_json::<probes::Health>(503);
        GET "/livez" HealthCheck health::livez, PROBE => "Liveness check", text("text/plain");
        GET "/livez/serializable_read" HealthCheck health::livez, PROBE
            => "Liveness check under etcd's name", text("text/plain");
        GET "/readyz" HealthCheck health::readyz, PROBE => "Readiness check", readiness();
        GET "/readyz/data_corruption" HealthCheck probes::data_corruption, PROBE
            => "Check that the log has not failed or diverged", text("text/plain").errors(&[NOT_READY]);
        GET "/readyz/serializable_read" HealthCheck probes::serializable_read, PROBE
            => "Check that the node serves local reads", text("text/plain").errors(&[NOT_READY]);
        GET "/readyz/linearizable_read" HealthCheck probes::linearizable_read, PROBE
            => "Check that the node sees the cluster commit", text("text/plain").errors(&[NOT_READY]);
        GET "/readyz/non_learner" HealthCheck probes::non_learner, PROBE
            => "Check that the node is a voter", text("text/plain").errors(&[NOT_READY]);
        GET "/metrics" Protected + Any metrics::metrics
            => "Metrics in the OpenMetrics text format", text("application/openmetrics-text");
        GET "/events" Protected events::stream => "Stream events (server-sent events)", event_stream();
        GET "/trace" Protected console::trace, &["after"]
            => "Record peer messages for five more seconds, and list those recorded", json::<TracePage>();
        GET "/attestation" Public attestation::challenge, &["nonce"]
            => "Get fresh attestation evidence for a nonce", evidence().errors(&[TOO_MANY_QUOTES, NO_QUOTE]);
        GET "/evidence" Public attestation::evidence
            => "Get the evidence document registered on chain", evidence().errors(&[NOT_REGISTERED]).etag();
        GET "/ca.pem" Public attestation::ca
            => "Get the CA certificate of --http-tls cluster", text("application/x-pem-file").errors(&[NO_ROUTE]);
        POST "/adoption" SelfSigned membership::adopt => "Submit the owner's adoption signature",
            message().body(parts::adoption()).errors(&[BAD_ADOPTION, NOT_THE_OWNER, NO_ADOPTION_AWAITED, NOT_NOW]);
        POST "/election" Protected membership::election => "Call an election", message().errors(&[NO_ELECTION]);
        POST "/recovery" Owner recovery::recover
            => "Accept data loss after a cold start (owner only)",
            message().body(parts::recovery()).errors(&[BAD_RECOVERY, NOTHING_TO_ACCEPT, NEWER_BACKUP]);
        GET "/upgrade" Public upgrade::show
            => "Get the cluster's feature level and each member's version", json::<UpgradeStatus>().errors(&[NOT_NOW]);
        POST "/upgrade" Owner upgrade::raise => "Raise the cluster's feature level (owner only)",
            message().body(parts::upgrade()).errors(&[BAD_UPGRADE, UPGRADE_REFUSED, NOT_NOW, OUTCOME_UNKNOWN]);
        POST "/backup" Protected + ReadingEveryKey backup::save, &["allow_stale"] => "Download an encrypted backup",
            text("application/octet-stream").errors(&[BACKUP_REFUSED, NOT_NOW]);
        GET "/backups" Protected + ReadingEveryKey scheduled_backups::show
            => "Get the schedule of backups, and the newest ones", json::<BackupSchedule>();
        POST "/backup/check" Protected + ReadingEveryKey backup_check::announce
            => "Announce a backup for a trial restore",
            message().body(parts::backup_check()).errors(&[BAD_BACKUP, BACKUP_REFUSED, NOT_NOW]);
        POST "/backup/check/file" ApprovedUpload backup_check::upload
            => "Upload the announced backup as the raw request body; nothing is changed",
            json::<BackupCheck>().errors(&[BAD_BACKUP, BACKUP_REFUSED, NOT_NOW]);
        POST "/restore" Owner backup::approve => "Approve the restore of one backup (owner only)",
            message().body(parts::restore()).errors(&[BAD_BACKUP, BACKUP_REFUSED, NOT_NOW]);
        POST "/restore/file" ApprovedUpload backup::upload => "Upload the approved backup as the raw request body",
            message().errors(&[BAD_BACKUP, BACKUP_REFUSED, NOT_NOW]);
        GET "/undo" Protected undo::next
            => "Get the number that the owner signs for the next undo", json::<NextUndo>().errors(&[NOT_NOW]);
        POST "/undo" Protected undo::approve => "Begin an undo, with the API token and the contract owner's signature",
            json::<UndoTicket>().body(parts::undo()).errors(&[BAD_BACKUP, NOT_THE_OWNER, BACKUP_REFUSED, NOT_NOW]);
        POST "/undo/{ticket}/file" ApprovedUpload undo::upload
            => "Upload the backup as the raw request body, use up the signature, and get what differs",
            json::<UndoPlan>().errors(&[BAD_BACKUP, BACKUP_REFUSED, NOT_NOW, OUTCOME_UNKNOWN]);
        POST "/undo/{ticket}/write" Protected undo::write => "Write the next keys of an undo",
            json::<UndoProgress>().errors(&[BACKUP_REFUSED, NOT_NOW, OUTCOME_UNKNOWN]);
        POST "/leave" Protected leave::leave => "Deactivate the node's registration and shut it down",
            message().body(parts::leave()).errors(&[BAD_FAREWELL, NOT_LEFT]);
        GET "/errors" Public reference::error_codes => "List all error codes", json::<Vec<Refusal>>().etag();
        GET "/errors/{code}" Public reference::error_code
            => "Get the meaning and remedy of an error code", json::<Refusal>().errors(&[NO_ROUTE]).etag();
        GET "/openapi.json" Public reference::openapi => "Get this OpenAPI document", object().etag();
        GET "/console/{file}" Public console::file
            => "Get a script or style sheet of the web console", console_file().errors(&[NO_ROUTE]);
        GET "/control/lines" ControlSocket events::lines::<false>;
        GET "/control/lines/all" ControlSocket events::lines::<true>;
        POST "/control/quit" ControlSocket leave::quit;
    };
    #[cfg(feature = "demo")]
    all.extend(routes! {
        POST "/control/faults" ControlSocket faults::set;
        POST "/control/lie" ControlSocket faults::lie;
    });
    all.extend(reference::REMOVED.map(|(path, instead)| {
        let handler = any(move || async move { reference::removed(instead) });
        Route::row(None, path, Permission::Protected, handler)
    }));
    all
}
