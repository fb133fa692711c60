//! The leader ends the leases that are due, in every keyspace.

use super::is_leading;
use crate::leases::{Expiry, Lessor};
use crate::shared::{Shared, TICK, now_ms};
use crate::store::Stores;
use futures_util::future::join_all;
use std::time::Duration;
use synod_kv::{Command, NamespaceCommand, Response};
use synod_wire::Address;

/// The namespaces in which one step expires leases, at feature level 2.
const NAMESPACES_MAX: usize = 16;

type Commands = Vec<(Option<Address>, Command)>;

/// Runs for ever, and acts while this node leads.
pub(crate) async fn run(shared: &Shared, stores: &Stores, lessor: &Lessor) {
    let mut compensated = None;
    loop {
        let commands = match (is_leading(shared, &stores.shared), lessor.is_active()) {
            (false, _) => None,
            (true, true) => lessor.select_expired().await.map(by_memory),
            (true, false) => by_log(stores, lessor.downtime(), &mut compensated).await,
        };
        let submit = |(app, command)| async move { stores.of(app).submit_as_leader(command).await };
        let mut expired = 0;
        for response in join_all(commands.unwrap_or_default().into_iter().map(submit)).await {
            match response {
                Ok(Ok(Response::Expired { leases, .. })) => expired += leases,
                Ok(_) => {}
                Err(why) => {
                    tracing::debug!(%why, "the leader could not expire leases");
                    // Logged keep-alives have failed too.
                    compensated = None;
                }
            }
        }
        shared.leases_expired.add(expired);
        if expired == 0 {
            tokio::time::sleep(TICK).await;
        }
    }
}

fn by_memory(Expiry { term, as_of, ids }: Expiry) -> Commands {
    ids.into_iter()
        .map(|(app, ids)| (app, Command::ExpireLeases { term, as_of, ids }))
        .collect()
}

/// At feature level 2 the deadlines are in the log, and the only way to allow for downtime is to restart every lease.
async fn by_log(
    stores: &Stores,
    downtime: Duration,
    compensated: &mut Option<Duration>,
) -> Option<Commands> {
    let Stores { shared, namespaces } = stores;
    if *compensated != Some(downtime) {
        if shared.read_local(|kv| kv.lease_count() > 0) {
            shared
                .submit_as_leader(Command::RenewLeases)
                .await
                .ok()?
                .ok()?;
        }
        if namespaces.read_local(|all| all.lease_count() > 0) {
            namespaces
                .submit_as_leader(NamespaceCommand::RenewLeases)
                .await
                .ok()?
                .ok()?;
        }
        *compensated = Some(downtime);
        return None;
    }
    let mut due = namespaces.read_local(|all| {
        Vec::from_iter(
            all.expiring_by(now_ms(all.log))
                .take(NAMESPACES_MAX)
                .map(Some),
        )
    });
    if shared.read_local(|kv| kv.next_expiry_ms().is_some_and(|it| it <= now_ms(kv.log))) {
        due.push(None);
    }
    Some(due.into_iter().map(|app| (app, Command::Expire)).collect())
}
