//! Carries requests between members that are neither logged nor queued behind writes, such as etcd's lease renewals.

use super::{Inner, Log};
use crate::fencing::Refusal;
use crate::format::rpc::{Response, Rest, Rpc};
use futures_util::future::BoxFuture;
use std::time::Duration;
use synod_wire::Token;

type Answer = BoxFuture<'static, Option<Vec<u8>>>;
/// Gets the authenticated sender and its request. Returns the response, or `None` to refuse the request.
pub(super) type Handler = Box<dyn Fn(Token, Vec<u8>) -> Answer + Send + Sync>;

impl Log {
    /// Sets the one handler of this log. It must not own the log, or that is never dropped.
    pub fn on_message_from(&self, handler: Handler) {
        self.0.on_message.get_or_init(|| handler);
    }

    /// Like [`Self::on_message_from`], for a handler that does not need the sender.
    pub fn on_message(&self, handler: Box<dyn Fn(Vec<u8>) -> Answer + Send + Sync>) {
        self.on_message_from(Box::new(move |_, request| handler(request)));
    }

    /// Calls a member's handler. Both nodes must be in the same term.
    pub fn send_message(
        &self,
        to: Token,
        message: Vec<u8>,
        deadline: Duration,
    ) -> BoxFuture<'_, Option<Vec<u8>>> {
        let out = &self.0.out;
        Box::pin(async move {
            let term = out.fence.read(|state| (state.term, state.block));
            match out
                .call(to, term, None, Rpc::Message(Rest(message)), deadline)
                .await
            {
                Ok(Response::Written(response)) => Some(response.0),
                Ok(_) | Err(_) => None,
            }
        })
    }
}

impl Inner {
    pub(super) async fn serve_message(
        &self,
        from: Token,
        message: Rest,
    ) -> Result<Response, Refusal> {
        let refused = || Refusal::NotDone("the application did not handle the message".to_owned());
        let response = self.on_message.get().ok_or_else(refused)?(from, message.0).await;
        Ok(Response::Written(Rest(response.ok_or_else(refused)?)))
    }
}
