//! How [`Accounts`] is stored. Until archiving starts, its postcard encoding is the one in snapshot version 2.

use super::{Accounts, SignatureCache};
use crate::settlement::history::{History, Summary};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use synod_wire::ClusterId;

/// The first field. Version 2 has an `Option<ClusterId>` here, which the first two variants reproduce.
#[derive(Serialize, Deserialize)]
enum Head<S> {
    BeforeGenesis,
    InMemory(ClusterId),
    Archiving(Option<ClusterId>, S),
    PrecisePrices(Option<ClusterId>, S),
}

impl Serialize for Accounts {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self {
            cluster,
            initial_credit,
            issued,
            balances,
            sessions,
            history,
            closed,
            takes_precise_prices,
            signatures: _,
        } = self;
        let head = match (*cluster, &history.summary) {
            (None, None) => Head::BeforeGenesis,
            (Some(cluster), None) => Head::InMemory(cluster),
            (cluster, Some(summary)) if *takes_precise_prices => {
                Head::PrecisePrices(cluster, summary)
            }
            (cluster, Some(summary)) => Head::Archiving(cluster, summary),
        };
        let credits = (initial_credit, issued, balances);
        (head, credits, sessions, history, closed).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Accounts {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (head, (initial_credit, issued, balances), sessions, mut history, closed) =
            <(Head<Summary>, _, _, History, _)>::deserialize(deserializer)?;
        let takes_precise_prices = matches!(head, Head::PrecisePrices(..));
        let cluster;
        (cluster, history.summary) = match head {
            Head::BeforeGenesis => (None, None),
            Head::InMemory(cluster) => (Some(cluster), None),
            Head::Archiving(cluster, summary) | Head::PrecisePrices(cluster, summary) => {
                (cluster, Some(summary))
            }
        };
        Ok(Self {
            cluster,
            initial_credit,
            issued,
            balances,
            sessions,
            history,
            closed,
            takes_precise_prices,
            signatures: SignatureCache::default(),
        })
    }
}
