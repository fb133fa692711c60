//! Admits etcd's users to the routes that name a [`Users`] rule. A user presents its password (`Basic`), the session
//! token from `Authenticate` (`Bearer`), or a certificate under `--http-client-ca`.
//!
//! The check uses this node's applied state, so that metrics stay readable without a quorum. The handlers that show
//! keys check again, against the state that they read.

use super::access::{Admitted, Authorizer, authorization};
use super::rate_limit::Permit;
use crate::http::request::{Client, not_now};
use crate::http::table::Users;
use axum::http::HeaderMap;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use synod_api::errors::{PERMISSION_DENIED, TOKEN_MISSING};
use synod_api::problem::Problem;
use synod_etcd::{Credential, Denied};
use synod_kv::{Action, KeyRange};

const NOT_ENCRYPTED: &str = "A user needs TLS that ends inside the node, but this request arrived unencrypted. Run the \
    node with --http-tls cluster and use https://. Change this user's password.";

/// As in etcd, a login takes precedence over a certificate. An app's connection is never a user's, and a request with
/// the API token or a signature is not either.
pub(super) fn presented(headers: &HeaderMap, client: &Client) -> Option<Credential> {
    if client.app.is_some() {
        return None;
    }
    match authorization(headers) {
        None => client.certified.clone().map(Credential::Certificate),
        Some((scheme, text)) if scheme.eq_ignore_ascii_case("basic") => basic(text),
        Some((scheme, text)) if scheme.eq_ignore_ascii_case("bearer") => Credential::session(text),
        Some(_) => None,
    }
}

/// RFC 7617. No response asks for it with `WWW-Authenticate`, because browsers would then send it by themselves.
fn basic(text: &str) -> Option<Credential> {
    let text = String::from_utf8(STANDARD.decode(text.trim()).ok()?).ok()?;
    let (name, password) = text.split_once(':')?;
    Some(Credential::Password {
        name: name.to_owned(),
        password: password.to_owned(),
    })
}

/// The caller must have checked the request's origin.
pub(super) async fn admit(
    authorizer: &Authorizer,
    client: &Client,
    credential: Credential,
    users: Users,
) -> Result<Admitted, Problem> {
    if !client.encrypted && !client.is_local() {
        return Err(Problem::of(&TOKEN_MISSING).detail(NOT_ENCRYPTED));
    }
    if let Credential::Password { password, .. } = &credential
        && authorizer.is_api_token(password)
    {
        return authorizer.admit_operator();
    }
    let etcd = authorizer.etcd.as_ref();
    let etcd = etcd.ok_or_else(|| refusal(Denied::BadPassword, users))?;
    let every_key = KeyRange::prefix("");
    let action = match users {
        Users::Any => Action::AsUser,
        Users::ReadingEveryKey => Action::Read(&every_key),
        Users::Root => Action::AsRoot,
    };
    // Until a request has proved its user, it counts against its address. That bounds the logins that wait.
    let permit = match etcd.is_known(&credential) {
        true => None,
        false => Some(authorizer.take_anonymous(client)?),
    };
    let user = etcd.admit_user(&credential, action).await;
    let user = user.map_err(|why| refusal(why, users))?;
    permit.into_iter().for_each(Permit::refund);
    authorizer.admit_user(user)
}

pub(in crate::http) fn refusal(why: Denied, users: Users) -> Problem {
    match why {
        Denied::NotReady | Denied::TooManyRequests => not_now(
            "This node cannot check the user now. Retry, or ask another node.",
            1,
        ),
        Denied::Forbidden(_) => Problem::of(&PERMISSION_DENIED).detail(match users {
            Users::Any => "No user has the common name of this certificate. Run etcdctl user add NAME --no-password.",
            Users::ReadingEveryKey => {
                "This route needs a user who may read every key. Run etcdctl role grant-permission ROLE read '' --prefix."
            }
            Users::Root => "This route needs a user with the role root.",
        }),
        _ => Problem::of(&TOKEN_MISSING)
            .detail("The user's name or password is wrong, or its session has ended. Log in again."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_may_contain_colons() {
        let Some(Credential::Password { name, password }) = basic(&STANDARD.encode("zoë:a:b"))
        else {
            panic!("it was not read");
        };
        assert_eq!((&*name, &*password), ("zoë", "a:b"));
        for wrong in [
            "",
            "%",
            &STANDARD.encode("name"),
            &STANDARD.encode(b"a:\xff"),
        ] {
            assert!(basic(wrong).is_none(), "{wrong}");
        }
    }
}
