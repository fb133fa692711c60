//! The error catalogue: the code, status, meaning and remedy of every API error. `Problem`, `GET /errors` and the
//! command line all use it.
//!
//! Programs compare codes, so a code never changes its meaning and is never reused.

/// One kind of refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    /// For programs: lower case and hyphens. `/errors/<code>` is the problem's `type` (RFC 9457).
    pub code: &'static str,
    /// HTTP status of the response.
    pub status: u16,
    /// Short summary. It is also the `error` field, which clients compare, so it never changes.
    pub title: &'static str,
    /// What the error means.
    pub meaning: &'static str,
    /// How to fix it.
    pub remedy: &'static str,
}

/// The kind of refusal that has this code.
pub fn find(code: &str) -> Option<&'static Fault> {
    ALL.iter().find(|fault| fault.code == code)
}

/// Name, code, status, title; meaning; remedy.
macro_rules! faults {
    ($($(#[$attribute:meta])* $name:ident $code:literal $status:literal $title:literal: $meaning:literal, $remedy:literal;)*) => {
        $(
            #[doc = $meaning]
            $(#[$attribute])*
            pub const $name: Fault = Fault { code: $code, status: $status, title: $title, meaning: $meaning, remedy: $remedy };
        )*
        /// All of them, by status.
        pub const ALL: &[Fault] = &[$($name),*];
    };
}

faults! {
    BAD_QUERY "bad-query" 400 "Bad query":
        "The query string has a parameter or value that this route does not accept.",
        "Correct the parameter named in `detail`. /openapi.json lists the parameters of each route.";
    BAD_INCREMENT "bad-increment" 400 "Bad increment":
        "The body of POST /increment must be empty, or a JSON object with a valid count.",
        "Send an empty body, or {\"count\": 1}.";
    BAD_TRADE "bad-trade" 400 "Bad trade":
        "The body of POST /trades is not a valid trade request or array of requests. Nothing was offered.",
        "Send {\"type\":\"sell\",\"with\":2,\"amount\":2.5}. `detail` lists the fields. For an array, `wish` is \
         the position of the invalid request, starting at 1.";
    BAD_AMOUNT "bad-amount" 400 "Bad amount":
        "An amount must be a positive number of credits with at most three decimals, or a whole number of \
         watt-hours. Nothing was offered.",
        "Write the amount without a sign: \"amount\": 2.5, or \"amount_wh\": 2500.";
    BAD_KEY "bad-idempotency-key" 400 "Bad Idempotency-Key":
        "The idempotency key is empty, too long, or given more than once.",
        "Send one key of 1 to 200 characters, in the Idempotency-Key header or as \"key\" in the body. Use a new \
         key, such as a UUID, for each request.";
    BAD_SESSION "bad-session" 400 "Bad session":
        "The session id or sequence number is malformed, incomplete, or combined with an idempotency key.",
        "Send the id from POST /sessions and a whole number, either in the headers Synod-Session and \
         Synod-Sequence, or as \"session\" and \"sequence\" in the body.";
    BAD_COUNTER "bad-counter-request" 400 "Bad counter request":
        "The name or the body of a request to a named counter is invalid. Nothing was changed.",
        "Correct what `detail` names. An advance needs {\"expected\": n}. The nonce, the digests and the note are hex.";
    BAD_READ "bad-read" 400 "Bad signed read":
        "The body of a signed read is invalid, or its revision has been compacted or does not exist yet.",
        "Correct what `detail` names. Send {\"key\":\"0x…\"} with the key's bytes in hex.";
    BAD_ADOPTION "bad-adoption" 400 "Bad adoption":
        "The body of POST /adoption does not contain a signature in hex.",
        "Send {\"signature\":\"0x…\"}. To see what the owner must sign, run synod contract adopt --print.";
    BAD_FAREWELL "bad-farewell" 400 "Bad farewell":
        "The body of POST /leave must be empty, or a JSON object with a boolean `refund`.",
        "Send an empty body, or {\"refund\":true}.";
    BAD_APP_DECISION "bad-app-decision" 400 "Bad decision about an application":
        "The body of POST /apps is invalid. Nothing was changed.",
        "Correct what `detail` names, or use synod app.";
    BAD_QUOTAS "bad-quotas" 400 "Bad quotas":
        "The body of POST /quotas is invalid. Nothing was changed.",
        "Correct what `detail` names, or use synod app quotas.";
    BAD_UPGRADE "bad-upgrade" 400 "Bad upgrade":
        "The body of POST /upgrade does not name a feature level.",
        "Send {\"level\": 2}. `supported_level` in GET /upgrade is the highest level that the voters support.";
    BAD_RECOVERY "bad-recovery" 400 "Bad recovery":
        "The body of POST /recovery is not valid.",
        "Send no body, or {\"discard_newer_writes\": true}.";
    BAD_BACKUP "bad-backup" 400 "Bad backup":
        "The backup is damaged, was changed, or belongs to another cluster or app. Nothing was restored.",
        "Restore an unchanged file that synod snapshot save wrote for this cluster.";
    TLS_EXPECTED "tls-expected" 400 "TLS expected":
        "This port requires TLS, but the request was sent unencrypted.",
        "Use https://. If the request contained a bearer token, replace that token.";
    TOKEN_MISSING "token-missing" 401 "Token missing or wrong":
        "This route requires authentication.",
        "Send the operator's token as Authorization: Bearer, or sign the request as the node's owner with synod \
         request. Metrics, backups, receipts and signed reads also accept an etcd user.";
    SIGNATURE_REFUSED "signature-refused" 401 "Signature refused":
        "The signature is from an unauthorized key, covers a different request, has expired, or was already used.",
        "Sign the request again with a new nonce (synod request). A signature covers the node, its incarnation, \
         the method, the path and the body.";
    NOT_LEADER "not-leader" 403 "Only leader can increment counter":
        "This node is not the leader, and only the leader increments the counter. Nothing was added.",
        "Send the request to the node in `leader`, or add ?forward=true. If there is no leader, retry in a second.";
    FOREIGN_ORIGIN "foreign-origin" 403 "Foreign origin":
        "The request came from a web page on another origin.",
        "Open the node's own address in the browser. Cross-origin requests are not allowed.";
    CROSS_SITE "cross-site" 403 "Cross-site request":
        "The browser sent this request on behalf of another site.",
        "Enter the node's address in the browser directly.";
    NOT_THE_OWNER "not-the-owner" 403 "Not the owner's signature":
        "The signature is not from the owner of the token or the contract, or it covers a different request.",
        "Ask the owner to sign the output of synod contract adopt --print, or of synod app with --print.";
    APP_FORBIDDEN "app-forbidden" 403 "Forbidden for this app":
        "The client certificate is invalid or names an app that the node does not allow, or the route is for operators.",
        "Renew the certificate, or have the app admitted with synod app admit. For an operator's route, connect without the client certificate.";
    PERMISSION_DENIED "permission-denied" 403 "Permission denied":
        "The etcd user's roles do not allow this request.",
        "`detail` names the permission. Grant it with etcdctl role grant-permission, or use another user.";
    NO_ROUTE "no-such-route" 404 "No such route":
        "No route matches this path.",
        "`detail` lists the routes, and /openapi.json describes them.";
    NO_MEMBER "no-such-member" 404 "No such member":
        "No member has this token id.",
        "GET /members lists the members.";
    NO_EVIDENCE "no-evidence" 404 "No evidence":
        "This node has not verified evidence of that member or session key.",
        "Ask the member itself, or retry when GET /members shows it as admitted.";
    NO_OPERATION "no-such-operation" 404 "No such operation":
        "The log has no such operation, or it belongs to another namespace.",
        "Use the new value, trade id, revision, or index and position from the write's response.";
    NOT_APPLIED "not-applied-yet" 404 "Not applied yet":
        "The cluster has not reached this value, revision, log index or size.",
        "Ask for the receipt after the write has been acknowledged.";
    WRONG_METHOD "wrong-method" 405 "Wrong method":
        "The route exists, but does not support this method.",
        "Use a method listed in the Allow header.";
    BODY_TOO_SLOW "body-too-slow" 408 "Body too slow":
        "The request body did not arrive in time. Nothing was done.",
        "Retry, and send the whole body without pausing.";
    TRADE_REFUSED "trade-refused" 409 "Trade refused":
        "The counterparty rejected the trade, or it failed validation in the replicated log. No credits moved.",
        "See `error` for the reason. Use a new Idempotency-Key for a new attempt.";
    TRADE_EXPIRED "trade-expired" 409 "Trade expired":
        "The counterparty did not confirm the trade in time. No credits moved.",
        "Check in /members that the counterparty is ALIVE, then retry with a new Idempotency-Key.";
    SELF_TRADE "self-trade" 409 "Cannot trade with yourself":
        "The request names this node as the counterparty.",
        "Set \"with\" to another member's token id. GET /members lists the members.";
    UNKNOWN_NODE "unknown-node" 409 "No such member":
        "The counterparty is not an active member.",
        "Set \"with\" to one of the nodes listed in `error`.";
    INSUFFICIENT "insufficient-credits" 409 "Insufficient balance":
        "The amount exceeds this node's balance minus the credits reserved for pending trades.",
        "Offer less, or wait for the pending trades to finish. GET /balances shows the balance and the reserved \
         credits.";
    CANNOT_TRADE "cannot-trade" 409 "This node cannot trade":
        "This node's current session cannot trade, or this node has not admitted the counterparty.",
        "Fix the cause given in `detail`. Retrying alone does not help.";
    NOTHING_SAID "nothing-said" 409 "Nothing was said":
        "No pending trade with this id allows this action at this node, or the action could not be written to disk.",
        "See `detail` for the cause. `open` in GET /trades lists the pending trades.";
    NOT_LEFT "not-left" 409 "Not left":
        "The deactivation or the refund has failed or is still pending, and the node keeps running.",
        "Fix the cause given in `detail`, then repeat the request. That never pays twice.";
    NO_ELECTION "no-election" 409 "No election":
        "No election was held. This node cannot call one now, or one has just been held.",
        "See `error` for the reason. Retry in a few seconds, or use another member.";
    NOTHING_TO_ACCEPT "nothing-to-accept" 409 "Nothing to accept":
        "This node is not waiting for its owner to accept data loss.",
        "No action is needed. GET /status shows what the node is waiting for.";
    NEWER_BACKUP "newer-backup" 409 "A backup may be newer":
        "A scheduled backup has writes that the remaining logs lack, or the backups cannot be listed. Nothing was changed.",
        "Restore the backup instead. To discard its writes, send {\"discard_newer_writes\": true}.";
    APP_DECISION_REFUSED "app-decision-refused" 409 "Decision about an application refused":
        "The decision does not have the next number, or the cluster has no room for it. Nothing was changed.",
        "Check GET /apps, and sign a new decision.";
    QUOTAS_REFUSED "quotas-refused" 409 "Quotas refused":
        "The request does not have the next number, or a voter's memory or disk is too small. Nothing was changed.",
        "Check GET /quotas and sign a new request, with smaller quotas or after the voter in `detail` has grown.";
    UPGRADE_REFUSED "upgrade-refused" 409 "Upgrade refused":
        "The feature level was not changed. Every voter must respond and support the level, and a level never falls.",
        "Upgrade or start the nodes named in `detail`. GET /upgrade shows what each member supports.";
    BACKUP_REFUSED "backup-refused" 409 "Backup or restore refused":
        "This node cannot save or restore a backup in its present state. Nothing was changed.",
        "See `detail` for the reason and the remedy.";
    NO_ADOPTION_AWAITED "no-adoption-awaited" 409 "No adoption is awaited":
        "This node is not waiting to be adopted.",
        "GET /status shows what the node is waiting for.";
    SEQUENCE_TOO_OLD "sequence-too-old" 409 "Sequence number too old":
        "The sequence number has left the session's window. This request added nothing, but an earlier attempt may \
         have.",
        "Keep the unanswered numbers of a session within the `window` that POST /sessions returned.";
    NO_SESSION "no-such-session" 410 "No such session":
        "The session has expired, was closed, or never existed. This request added nothing, but an earlier attempt \
         may have.",
        "Open a new session with POST /sessions. Check /log before you repeat a write whose outcome is unknown.";
    NOT_KEPT "operation-not-kept" 410 "Operation not kept":
        "This node cannot prove the operation. Nodes keep only recent operations, from feature level 2 on.",
        "Ask another node. Fetch receipts soon after the write.";
    DROPPED "dropped-route" 410 "This route was dropped":
        "This route is not served, because it would let any client spend the operator's funds.",
        "See `detail` for the replacement.";
    BODY_REFUSED "body-refused" 413 "Body refused":
        "The request body exceeds the size limit, or is incomplete.",
        "Send a smaller body. Split a long array of trades into several requests.";
    UNKNOWN_HOST "unknown-host" 421 "Unknown host name":
        "The Host header has a name that this node does not serve. This check prevents DNS rebinding.",
        "Use the node's IP address or localhost, or add the name with --http-names.";
    WRONG_NODE "wrong-node" 421 "Another node":
        "The parameter `node` names another node than the one that received the request. Nothing was done.",
        "Send the request to an address that leads only to that node.";
    KEY_USED "key-used-before" 422 "Idempotency-Key used before":
        "This key was already used for a different request. Nothing was done.",
        "Use a new key for each new request.";
    SEQUENCE_USED "sequence-used-before" 422 "Sequence number used before":
        "This sequence number was already used with a different count. Nothing was added.",
        "Use a new sequence number for each new increment.";
    TOO_MANY_SESSIONS "too-many-sessions" 429 "Too many sessions":
        "This address or key holds as many sessions as remain free.",
        "Reuse a session, close one with DELETE /sessions/ID, or wait until an idle one expires.";
    TOO_MANY_REQUESTS "too-many-requests" 429 "Too many requests":
        "This address or key exceeded the rate limit.",
        "Wait for the time given in Retry-After. The operator can raise the limit with --http-rate.";
    TOO_MANY_QUOTES "too-many-quotes" 429 "Too many quotes":
        "The hardware generates one quote at a time, and this request exceeds the rate or queue limit.",
        "Wait for the time given in Retry-After, or use GET /evidence, which returns the registered document \
         immediately.";
    NOT_NOW "not-now" 503 "Not now":
        "The node cannot handle this request at the moment. Nothing was done.",
        "Wait for the time given in Retry-After. If the error persists, check GET /readyz?verbose.";
    NOT_READY "not-ready" 503 "Not ready":
        "A readiness check failed.",
        "`detail` names the check and the fix. GET /readyz?verbose lists all checks.";
    NOT_FRESH "not-fresh-enough" 503 "Not fresh enough":
        "A quorum did not confirm the linearizable read in time, or this node has not applied the log up to \
         min_index.",
        "Wait for the time given in Retry-After, or use consistency=local to read possibly stale data.";
    NO_QUOTE "no-quote-now" 503 "No quote now":
        "The guest agent did not return a quote in time.",
        "Wait for the time given in Retry-After. If the error persists, check that the guest agent is running.";
    NOT_REGISTERED "not-registered-yet" 503 "Not registered yet":
        "This node is still starting and has not registered its evidence.",
        "GET /status shows what the node is waiting for.";
    TOO_MANY_SIGNED "too-many-signed-requests" 503 "Too many signed requests":
        "The replay cache is full. It keeps each used signature until its deadline.",
        "Wait for the time given in Retry-After, and sign with shorter deadlines.";
    TOO_MANY_READERS "too-many-readers" 503 "Too many readers":
        "The limit on concurrent event streams is reached.",
        "Close a prompt or a web console that is connected to this node.";
    OUTCOME_UNKNOWN "outcome-unknown" 504 "Outcome unknown":
        "The request was submitted, but its outcome is not known yet. It may still be committed.",
        "Retry with the same Idempotency-Key or sequence number. If you sent neither, check /log or /trades before \
         you retry.";
    NO_ANSWER "no-answer-in-time" 504 "No answer in time":
        "The node did not finish the request in time. It may still take effect.",
        "Check GET /status before you retry.";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_is_found_and_is_one_kind_of_refusal() {
        for (place, fault) in ALL.iter().enumerate() {
            assert_eq!(find(fault.code), Some(fault), "twice: {}", fault.code);
            let plain = fault
                .code
                .bytes()
                .all(|c| c.is_ascii_lowercase() || c == b'-');
            assert!(plain && (400..600).contains(&fault.status), "{fault:?}");
            let after = ALL.get(place + 1).map_or(u16::MAX, |next| next.status);
            assert!(fault.status <= after, "out of order: {}", fault.code);
        }
        assert_eq!(find("nonsense"), None);
    }
}
