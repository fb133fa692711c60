//! The leader ends the leases that are due, in every keyspace.

use super::is_leading;
use crate::leases::{Expiry, Lessor};
use crate::shared::{Shared, TICK};
use crate::store::Stores;
use futures_util::future::join_all;
use synod_kv::{Command, Response};
use synod_wire::Address;

type Commands = Vec<(Option<Address>, Command)>;

/// Runs for ever, and acts while this node leads.
pub(crate) async fn run(shared: &Shared, stores: &Stores, lessor: &Lessor) {
    loop {
        let commands = match is_leading(shared, &stores.shared) {
            true => lessor.select_expired().await.map(commands),
            false => None,
        };
        let submit = |(app, command)| async move { stores.of(app).submit_as_leader(command).await };
        let mut expired = 0;
        for response in join_all(commands.unwrap_or_default().into_iter().map(submit)).await {
            match response {
                Ok(Ok(Response::Expired { leases, .. })) => expired += leases,
                Ok(_) => {}
                Err(why) => tracing::debug!(%why, "the leader could not expire leases"),
            }
        }
        shared.leases_expired.add(expired);
        if expired == 0 {
            tokio::time::sleep(TICK).await;
        }
    }
}

fn commands(Expiry { term, as_of, ids }: Expiry) -> Commands {
    ids.into_iter()
        .map(|(app, ids)| (app, Command::ExpireLeases { term, as_of, ids }))
        .collect()
}
