//! Recognises this process's new registration in a view of the contract.

use crate::driver::context::Context;
use crate::identity::session::PendingSession;
use crate::observe::messages::Severity;
use rand_core::{OsRng, RngCore};
use std::sync::Arc;
use synod_cluster::{Cluster, Ended};
use synod_wire::ChainView;
use synod_wire::message::Join;

/// Activates the pending session if the view lists it. Returns what the driver's parts need to follow.
pub(super) fn activate(
    pending: &PendingSession,
    cx: &Context,
    cluster: &mut Cluster,
    view: &ChainView,
) -> Result<Option<(Arc<Context>, Join)>, Ended> {
    let own = view.member(cx.config.token);
    let Some((own, next)) = own.zip(own.and_then(|own| pending.take_if_listed(own))) else {
        return Ok(None);
    };
    let mut nonce = [0; 16];
    OsRng.fill_bytes(&mut nonce);
    // Nothing may use the new key before the core has ruled out a clone.
    let join = cluster.reregistered(next.key.clone(), nonce, view)?;
    (next.activate)(own);
    let (incarnation, session) = (own.incarnation, next.key);
    let text = format!("registered again as incarnation {incarnation}, without a restart");
    cx.say(Severity::Info, &text);
    let cx = Context {
        incarnation,
        session,
        ..cx.clone()
    };
    Ok(Some((Arc::new(cx), join)))
}
