//! The middleware in front of every handler. It checks access, reads the body within its limits, verifies a signature,
//! checks the query parameters, and limits the time for the response.

use super::access::{Admitted, Authorizer};
use super::rate_limit::{Permit, Subject};
use super::ticket::Ticket;
use super::users;
use crate::http::request::requester::Requester;
use crate::http::request::{Client, etag, query};
use crate::http::table::{Permission, Route};
use axum::Extension;
use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use std::sync::Arc;
use std::time::Duration;
use synod_api::errors::{BODY_REFUSED, BODY_TOO_SLOW, NO_ANSWER};
use synod_api::problem::Problem;

pub(crate) const BODY_LEN_MAX: usize = 64 << 10;
/// A body must have arrived by then.
pub(crate) const BODY_MAX: Duration = Duration::from_secs(5);
/// An answer must exist by then; the node's own limits are shorter.
pub(crate) const ANSWER_MAX: Duration = Duration::from_secs(30);

pub(super) struct Guard {
    /// `None` on the control socket, where the file mode controls access.
    pub authorizer: Option<Arc<Authorizer>>,
    /// Empty if no route has the path.
    pub routes: Vec<Route>,
}

pub(super) async fn check(
    State(guard): State<Arc<Guard>>,
    Extension(client): Extension<Client>,
    request: Request,
    next: Next,
) -> Response {
    with_common_headers(guard.run(&client, request, next).await.into_response())
}

impl Guard {
    async fn run(
        &self,
        client: &Client,
        request: Request,
        next: Next,
    ) -> Result<Response, Problem> {
        let route = self.route(request.method());
        // An unsupported method gets the rule of the path's first route, and then 405.
        let permission = route.or(self.routes.first()).map(|route| route.permission);
        let (parts, body) = request.into_parts();
        let head = Request::from_parts(parts, ());
        let mut admitted = match &self.authorizer {
            Some(authorizer) => admit(authorizer, &head, client, route, permission).await?,
            None => Admitted::TRUSTED,
        };
        let (mut parts, ()) = head.into_parts();
        let (body, upload) = match permission {
            Some(Permission::ApprovedUpload | Permission::App) => (Bytes::new(), Some(body)),
            _ => (read_body(body).await?, None),
        };
        let signed = match self.authorizer.as_ref().zip(admitted.signature.as_ref()) {
            Some((authorizer, signature)) => {
                let (signer, turn) = authorizer.verify(signature, &parts, &body, permission)?;
                // From here on the request counts against its key, and not against an address that others may share.
                admitted.turn = Some(turn);
                admitted.permit.take().into_iter().for_each(Permit::refund);
                charge(&parts, Subject::Key(signer));
                Some(signer)
            }
            None => None,
        };
        if let Some(user) = &admitted.user {
            charge(&parts, Subject::user(user.name()));
        }
        if let Some(route) = route {
            query::check(&parts.method, &parts.uri, route.query)?;
        }
        if let Some(turn) = admitted.turn {
            turn.wait().await;
        }
        parts.extensions.insert(admitted.reader);
        parts.extensions.insert(match (client.app, &signed) {
            (Some(app), _) => Requester::App(app),
            (None, Some(signer)) => Requester::Signer(*signer),
            (None, None) if admitted.user.is_some() => Requester::User,
            (None, None) => Requester::Address(client.address),
        });
        if let Some(user) = admitted.user {
            parts.extensions.insert(user);
        }
        if let Some(upload) = upload {
            return Ok(next.run(Request::from_parts(parts, upload)).await);
        }
        let request = Request::from_parts(parts, Body::from(body));
        Ok(with_timeout(ANSWER_MAX, etag::compare(request, next)).await)
    }

    fn route(&self, method: &Method) -> Option<&Route> {
        let find = |method: &Method| {
            self.routes
                .iter()
                .find(|route| route.method.as_ref() == Some(method))
        };
        find(method).or_else(|| find(&Method::GET).filter(|_| method == Method::HEAD))
    }
}

/// A user who is refused may still do what a caller without a credential may.
async fn admit(
    authorizer: &Authorizer,
    request: &Request<()>,
    client: &Client,
    route: Option<&Route>,
    permission: Option<Permission>,
) -> Result<Admitted, Problem> {
    let rule = route.and_then(|route| route.users);
    let credential = rule.and_then(|_| users::presented(request.headers(), client));
    let Some((rule, credential)) = rule.zip(credential) else {
        return authorizer.admit(request, client, permission);
    };
    authorizer.check_origin(request, client)?;
    // The box keeps the future of an ordinary request small.
    let admitted = Box::pin(users::admit(authorizer, client, credential, rule)).await;
    admitted.or_else(|why| {
        authorizer
            .admit(request, client, permission)
            .map_err(|_| why)
    })
}

/// Moves the request and its connection to the caller's share.
fn charge(request: &Parts, caller: Subject) {
    if let Some(ticket) = request.extensions.get::<Arc<Ticket>>() {
        ticket.authenticate(caller);
    }
}

pub(crate) async fn with_timeout(
    answer_max: Duration,
    answer: impl Future<Output = Response>,
) -> Response {
    let answer = tokio::time::timeout(answer_max, answer).await;
    answer.unwrap_or_else(|_| {
        Problem::of(&NO_ANSWER)
            .detail("The outcome is unknown. Check GET /status before you retry.")
            .into_response()
    })
}

pub(crate) fn with_common_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(
        header::X_CONTENT_TYPE_OPTIONS,
        HeaderValue::from_static("nosniff"),
    );
    response
}

pub(super) async fn read_body(body: Body) -> Result<Bytes, Problem> {
    let reading = axum::body::to_bytes(body, BODY_LEN_MAX);
    match tokio::time::timeout(BODY_MAX, reading).await {
        Ok(Ok(bytes)) => Ok(bytes),
        Ok(Err(_)) => Err(Problem::of(&BODY_REFUSED).detail(format!(
            "The request body is incomplete or larger than {BODY_LEN_MAX} bytes."
        ))),
        Err(_) => Err(Problem::of(&BODY_TOO_SLOW).detail(format!(
            "The request body did not arrive within {} s.",
            BODY_MAX.as_secs()
        ))),
    }
}
