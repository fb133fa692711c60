//! Admits a request outside the etcd API, as its caller's or as an anonymous one.

use super::rate_limit::Subject;
use super::slots::{Place, Slot};
use crate::http::request::{Client, not_now};
use crate::lock;
use axum::http::{HeaderValue, StatusCode, Version, header};
use axum::response::{IntoResponse, Response};
use std::sync::{Arc, Mutex};

/// What a request holds until its response has been sent.
pub(super) struct Ticket {
    slot: Arc<Slot>,
    version: Version,
    place: Mutex<Option<Arc<Place>>>,
}

impl Ticket {
    pub(super) fn issue(
        slot: &Arc<Slot>,
        client: &Client,
        caller: Option<Subject>,
        version: Version,
    ) -> Option<Arc<Self>> {
        let ticket = Self {
            slot: Arc::clone(slot),
            version,
            place: Mutex::default(),
        };
        if !caller.is_some_and(|caller| ticket.authenticate(caller)) {
            *lock(&ticket.place) = Some(slot.anonymous_place(client.is_local())?);
        }
        Some(Arc::new(ticket))
    }

    /// Moves the request and its connection to the caller's share. Returns `false` if that is used up.
    pub(super) fn authenticate(&self, caller: Subject) -> bool {
        if !self.slot.trust_as(caller) {
            return false;
        }
        let place = match (self.version == Version::HTTP_2).then(|| self.slot.trusted_place(caller))
        {
            Some(None) => return false,
            place => place.flatten(),
        };
        *lock(&self.place) = place.map(Arc::new);
        true
    }
}

/// The response to a request that got no ticket.
pub(super) fn busy(version: Version) -> Response {
    if version == Version::HTTP_2 {
        // A body would have to be buffered, and no place accounts for it.
        return (
            StatusCode::SERVICE_UNAVAILABLE,
            [(header::RETRY_AFTER, "1")],
        )
            .into_response();
    }
    let why = "This client has too many requests in progress. Send a credential, use fewer connections, or raise --http-rate.";
    let mut response = not_now(why, 1).into_response();
    response
        .headers_mut()
        .insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}
