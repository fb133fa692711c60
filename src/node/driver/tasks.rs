//! The node's side of the slow effects that run in the background: transactions, and syncs of the outbox.

use crate::config::Config;
use crate::datadir::Unsynced;
use crate::observe::metrics::Metrics;
use futures_util::future::BoxFuture;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use synod_api::types::{AnchorStatus, TraceEvent};
use synod_chain::anchor::{AnchorContract, Urgency};
use synod_chain::{Chain, ChainError, Sent, Wallet, urgent};
use synod_proof::{Checkpoint, Signature};
use synod_replica::HostError;
use synod_replica::{Contracts, ElectError, Genesis, Transaction};
use synod_wire::{Certificate, Term, Token, Wh};
use tokio::sync::mpsc;

/// The default for what each member is credited once: 100 credits.
pub const INITIAL_CREDIT: Wh = Wh(100_000);
/// The default for the bytes of entries between two snapshots.
pub(super) const SNAPSHOT_AFTER: u64 = 8 << 20;

/// How a background task ended.
#[expect(missing_docs, reason = "the variants describe their fields")]
pub enum Report {
    /// The `elect` transaction.
    Elected {
        term: Term,
        /// In a block, not reverted.
        mined: bool,
    },
    /// The `elect` transaction of this term was not sent: no gas, or none left today.
    CannotPay {
        term: Term,
        /// What is missing, and the remedy.
        why: String,
    },
    /// The contract has new seats.
    Seated,
    /// This boot's registration has ended for good.
    BootAnew(String),
    /// The outbox up to this list.
    Synced {
        /// As [`Unsynced::upto`].
        upto: u64,
        done: io::Result<()>,
    },
    /// Any other task. The log shows its result.
    Done,
}

pub(crate) fn genesis(config: &Config) -> Genesis {
    Genesis {
        cluster: config.cluster(),
        initial_credit: config.initial_credit.unwrap_or(INITIAL_CREDIT),
        snapshot_after_bytes: config.snapshot_after_bytes.unwrap_or(SNAPSHOT_AFTER),
    }
}

/// The contracts on the real chain.
pub(crate) struct OnChain {
    pub chain: Chain,
    pub wallet: Arc<Wallet>,
    pub anchors: Option<AnchorContract>,
    pub metrics: Arc<Metrics>,
}

/// An anchor is due after one interval, and overdue after two. It counts as late halfway between them, so that it is
/// mined before writes pause.
fn urgency(anchor: &AnchorStatus) -> Urgency {
    match anchor.unanchored_s.saturating_mul(2) >= anchor.interval_s.saturating_mul(3) {
        true => Urgency::Late,
        false => Urgency::Routine,
    }
}

impl Contracts for OnChain {
    fn elect<'a>(
        &'a self,
        certificate: &'a Certificate,
        expired: &'a [Token],
    ) -> BoxFuture<'a, Result<(), ElectError>> {
        let (term, trace) = (certificate.ballot.term, &self.metrics.trace);
        Box::pin(async move {
            trace.election(TraceEvent::Elect, term);
            match urgent(self.chain.elect(&self.wallet, certificate, expired)).await {
                Ok(sent) => {
                    tracing::info!(tx = %sent.tx, block = sent.block, "elect({term}) is mined");
                    trace.election(TraceEvent::Elected, term);
                    Ok(())
                }
                Err(why) => {
                    tracing::warn!("elect({term}) failed: {why}");
                    trace.election(TraceEvent::ElectFailed, term);
                    Err(match why {
                        ChainError::NoGas { .. } | ChainError::OverBudget { .. } => {
                            ElectError::CannotPay(why.to_string())
                        }
                        _ => ElectError::Failed,
                    })
                }
            }
        })
    }

    fn election(
        &self,
        term: Term,
        block: u64,
    ) -> BoxFuture<'_, Result<Option<Transaction>, HostError>> {
        Box::pin(async move {
            let record = urgent(self.chain.election(term, block)).await;
            Ok(record?.map(|it| Transaction {
                tx: it.tx,
                block: it.block,
            }))
        })
    }

    fn seat<'a>(&'a self, tokens: &'a [Token]) -> BoxFuture<'a, Result<Transaction, HostError>> {
        Box::pin(async move {
            let sent = self.chain.seat(&self.wallet, tokens).await;
            let Sent { tx, block, .. } = sent?;
            Ok(Transaction { tx, block })
        })
    }

    fn anchor<'a>(
        &'a self,
        checkpoint: &'a Checkpoint,
        signatures: &'a [Signature],
    ) -> BoxFuture<'a, Result<(), HostError>> {
        Box::pin(async move {
            let contract = self.anchors.as_ref().ok_or("no anchor contract is set")?;
            let urgency = self
                .metrics
                .anchor()
                .map_or(Urgency::Routine, |it| urgency(&it));
            let sent = contract
                .send(&self.wallet, checkpoint, signatures, urgency)
                .await;
            let (sent, size) = (sent?, checkpoint.size);
            tracing::info!(tx = %sent.tx, block = sent.block, gas = sent.gas_used, "anchored the first {size} log entries");
            Ok(())
        })
    }
}

/// Runs one sync of the outbox at a time. Lines that are written meanwhile share the next sync.
pub(crate) struct OutboxSync {
    busy: Arc<AtomicBool>,
    reports: mpsc::Sender<Report>,
}

impl OutboxSync {
    pub(crate) fn new(reports: mpsc::Sender<Report>) -> Self {
        let busy = Arc::default();
        Self { busy, reports }
    }

    pub(crate) fn sync(&self, lines: Unsynced) {
        if self.busy.swap(true, Ordering::AcqRel) {
            return;
        }
        let (busy, reports) = (Arc::clone(&self.busy), self.reports.clone());
        tokio::spawn(async move {
            let upto = lines.upto;
            let syncing = tokio::task::spawn_blocking(move || lines.sync());
            let done = syncing.await.map_err(io::Error::other).flatten();
            busy.store(false, Ordering::Release);
            // A driver that has stopped needs no report.
            let _ = reports.send(Report::Synced { upto, done }).await;
        });
    }
}
