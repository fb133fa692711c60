//! `etcd_clients ENDPOINT ENDPOINT ENDPOINT` checks an empty cluster with the unmodified `etcd-client` crate.
//! Each check uses two nodes. `tests/clients/etcd-clients` runs it.

use anyhow::{Context, Result, bail, ensure};
use etcd_client::{
    Client, Compare, CompareOp, DeleteOptions, Error, EventType, GetOptions, KeyValue,
    LeaseTimeToLiveOptions, LockOptions, ProclaimOptions, PutOptions, ResignOptions,
    ResponseHeader, SortOrder, SortTarget, Txn, TxnOp, TxnOpResponse, WatchOptions,
};
use std::time::Duration;

const LONG_TTL_S: i64 = 600;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[tokio::main]
async fn main() -> Result<()> {
    let mut clients = Vec::new();
    for endpoint in std::env::args().skip(1) {
        clients.push(Client::connect([endpoint], None).await?);
    }
    let [a, b, c] = &mut clients[..] else {
        bail!("Usage: etcd_clients ENDPOINT ENDPOINT ENDPOINT");
    };
    report("keys", keys(a, b).await)?;
    report("transactions", transactions(b, c).await)?;
    report("watches", watches(c, a).await)?;
    report("leases", leases(a, c).await)?;
    report("locks", locks(b, a).await)?;
    report("elections", elections(c, b).await)
}

fn report(check: &'static str, result: Result<()>) -> Result<()> {
    result.context(check)?;
    println!("etcd-client: {check} passed");
    Ok(())
}

fn revision(header: Option<&ResponseHeader>) -> i64 {
    header.map_or(0, ResponseHeader::revision)
}

fn value(kv: Option<&KeyValue>) -> Result<&str> {
    Ok(kv.context("no key")?.value_str()?)
}

async fn keys(one: &mut Client, other: &mut Client) -> Result<()> {
    let first = revision(one.put("rs/a", "1", None).await?.header());
    other.put("rs/b", "2", None).await?;
    let put = one
        .put("rs/a", "3", Some(PutOptions::new().with_prev_key()))
        .await?;
    assert_eq!(
        (value(put.prev_key())?, revision(put.header())),
        ("1", first + 2)
    );

    let oldest = GetOptions::new()
        .with_prefix()
        .with_sort(SortTarget::Mod, SortOrder::Ascend)
        .with_limit(1);
    let page = other.get("rs/", Some(oldest)).await?;
    assert_eq!(
        (value(page.kvs().first())?, page.count(), page.more()),
        ("2", 2, true)
    );
    let past = Some(GetOptions::new().with_revision(first));
    assert_eq!(
        value(other.get("rs/a", past.clone()).await?.kvs().first())?,
        "1"
    );
    one.compact(first + 1, None).await?;
    match other.get("rs/a", past).await {
        Err(Error::GRpcStatus(status)) => {
            ensure!(status.message().ends_with("has been compacted"), status)
        }
        other => bail!("a read below the compaction returned {other:?}"),
    }
    assert_eq!(
        one.delete("rs/", Some(DeleteOptions::new().with_prefix()))
            .await?
            .deleted(),
        2
    );
    Ok(())
}

async fn transactions(one: &mut Client, other: &mut Client) -> Result<()> {
    let create = |value| {
        Txn::new()
            .when([Compare::create_revision("rs/txn", CompareOp::Equal, 0)])
            .and_then([TxnOp::put("rs/txn", value, None)])
            .or_else([TxnOp::get("rs/txn", None)])
    };
    assert!(one.txn(create("first")).await?.succeeded());
    let second = other.txn(create("second")).await?;
    let [TxnOpResponse::Get(found)] = &second.op_responses()[..] else {
        bail!("the wrong branch ran: {second:?}");
    };
    assert_eq!(
        (second.succeeded(), value(found.kvs().first())?),
        (false, "first")
    );
    Ok(())
}

async fn watches(one: &mut Client, other: &mut Client) -> Result<()> {
    let start = revision(one.put("rs/w/1", "old", None).await?.header());
    let options = WatchOptions::new()
        .with_prefix()
        .with_prev_key()
        .with_start_revision(start);
    let mut stream = other.watch("rs/w/", Some(options)).await?;
    let watch_id = stream.message().await?.context("no watch")?.watch_id();
    one.put("rs/w/1", "new", None).await?;
    one.delete("rs/w/1", None).await?;
    let mut events = Vec::new();
    while events.len() < 3 {
        events.extend_from_slice(stream.message().await?.context("the watch ended")?.events());
    }
    let kinds: Vec<_> = events.iter().map(|event| event.event_type()).collect();
    assert_eq!(kinds, [EventType::Put, EventType::Put, EventType::Delete]);
    assert_eq!(
        (value(events[0].kv())?, value(events[2].prev_kv())?),
        ("old", "new")
    );

    stream.request_progress().await?;
    let progress = stream.message().await?.context("no progress")?;
    assert_eq!(revision(progress.header()), start + 2);
    stream.cancel(watch_id).await?;
    assert!(
        stream
            .message()
            .await?
            .context("no cancellation")?
            .canceled()
    );
    Ok(())
}

/// Keeps a lease alive for longer than its time to live, and then lets it expire.
async fn leases(one: &mut Client, other: &mut Client) -> Result<()> {
    const TTL_S: i64 = 4;
    let id = one.lease_grant(TTL_S, None).await?.id();
    let put = one
        .put("rs/leased", "1", Some(PutOptions::new().with_lease(id)))
        .await?;
    let (mut keeper, mut renewals) = other.lease_keep_alive(id).await?;
    for _ in 0..3 * TTL_S {
        tokio::time::sleep(Duration::from_millis(500)).await;
        keeper.keep_alive().await?;
        assert_eq!(
            renewals.message().await?.context("no renewal")?.ttl(),
            TTL_S
        );
    }
    let status = one
        .lease_time_to_live(id, Some(LeaseTimeToLiveOptions::new().with_keys()))
        .await?;
    assert_eq!(
        (status.granted_ttl(), status.keys()),
        (TTL_S, &[b"rs/leased".to_vec()][..])
    );

    let after_put = WatchOptions::new().with_start_revision(revision(put.header()) + 1);
    let mut stream = one.watch("rs/leased", Some(after_put)).await?;
    assert!(stream.message().await?.context("no watch")?.created());
    let expiry = stream.message().await?.context("the watch ended")?;
    assert_eq!(expiry.events()[0].event_type(), EventType::Delete);
    assert_eq!(other.lease_time_to_live(id, None).await?.ttl(), -1);
    Ok(())
}

async fn await_two_keys(client: &mut Client, prefix: &str) -> Result<()> {
    while client
        .get(prefix, Some(GetOptions::new().with_prefix()))
        .await?
        .count()
        < 2
    {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn locks(one: &mut Client, other: &mut Client) -> Result<()> {
    let first_lease = one.lease_grant(LONG_TTL_S, None).await?.id();
    let second_lease = other.lease_grant(LONG_TTL_S, None).await?.id();
    let with_lease = |id| Some(LockOptions::new().with_lease(id));
    let first = one.lock("rs/lock", with_lease(first_lease)).await?;
    let mut waiter = other.clone();
    let second =
        tokio::spawn(async move { waiter.lock("rs/lock", with_lease(second_lease)).await });
    await_two_keys(other, "rs/lock/").await?;
    assert!(!second.is_finished());
    let released = revision(one.unlock(first.key()).await?.header());
    let second = second.await??;
    assert!(revision(second.header()) >= released);
    other.lease_revoke(second_lease).await?;
    assert_eq!(one.get(second.key(), None).await?.count(), 0);
    Ok(())
}

async fn elections(one: &mut Client, other: &mut Client) -> Result<()> {
    const NAME: &str = "rs/election";
    let first_lease = one.lease_grant(LONG_TTL_S, None).await?.id();
    let second_lease = other.lease_grant(LONG_TTL_S, None).await?.id();
    let mut campaign = one.campaign(NAME, "alice", first_lease).await?;
    let first = campaign.take_leader().context("no leader key")?;
    let mut candidate = other.clone();
    let second = tokio::spawn(async move { candidate.campaign(NAME, "bob", second_lease).await });
    await_two_keys(other, NAME).await?;
    let mut observer = other.observe(NAME).await?;
    let mut observe = async || -> Result<String> {
        let leader = observer.message().await?.context("the observation ended")?;
        Ok(value(leader.kv())?.to_owned())
    };
    assert_eq!(observe().await?, "alice");

    let as_first = Some(ProclaimOptions::new().with_leader(first.clone()));
    one.proclaim("alice again", as_first.clone()).await?;
    assert_eq!(observe().await?, "alice again");
    assert!(!second.is_finished());
    one.resign(Some(ResignOptions::new().with_leader(first)))
        .await?;
    second.await??;
    assert_eq!(observe().await?, "bob");
    assert!(one.proclaim("too late", as_first).await.is_err());
    assert_eq!(value(one.leader(NAME).await?.kv())?, "bob");
    Ok(())
}
