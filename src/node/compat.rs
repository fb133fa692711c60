//! The paths and names of release 0.1.0. New code uses the modules that these point to.
#![allow(missing_docs)]

mod engine;

pub use engine::{Inside, run_around};

/// Name, environment variable and default of each option.
pub const SOURCES: &[(&str, &str, Option<&str>)] = {
    use crate::config::OPTION_GROUPS;
    const LEN: usize = {
        let (mut len, mut group) = (0, 0);
        while group < OPTION_GROUPS.len() {
            len += OPTION_GROUPS[group].1.len();
            group += 1;
        }
        len
    };
    &{
        let mut rows = [("", "", None); LEN];
        let (mut row, mut group) = (0, 0);
        while group < OPTION_GROUPS.len() {
            let mut specs = OPTION_GROUPS[group].1;
            while let [spec, rest @ ..] = specs {
                rows[row] = (spec.name, spec.variable, spec.default);
                (row, specs) = (row + 1, rest);
            }
            group += 1;
        }
        rows
    }
};

pub mod admission {
    pub use crate::peers::admission::{Admissions, Change, Due, Shown, Standing};
    pub mod errand {
        pub use crate::peers::admission::appraiser::{Appraiser, keep, line};
    }
}

pub mod adoption {
    pub use crate::identity::adoption::{Adoption, Asked, signed};
}

pub mod attester {
    pub use crate::identity::attester::{
        Asker, AttestError, Attester, ChallengeRefused, Held, Subject,
    };
    use synod_attest::{Anchors, Document, Verdict};

    #[doc(hidden)]
    impl Attester {
        pub fn anchors(&self) -> &Anchors {
            &self.trust_roots
        }

        pub async fn judge(&self, document: &Document, now: u64) -> Verdict {
            self.judge_by(self.policy(), document, now).await.0
        }
    }
}

pub mod backend {
    pub use crate::http::NodeBackend;
}

pub mod book {
    pub use crate::peers::directory::{Admitted, PeerDirectory as Book};
}

pub mod boot {
    pub use crate::identity::boot::{
        BootError, Identity, Membership, chain_settings, clock_off, connect, identify, place,
        register,
    };
}

pub mod catalogue {
    pub use synod_api::errors::*;
}

mod config_methods {
    use crate::config::{Config, Fault, Faults, Options, Said, advertised};
    use synod_cluster::RollbackTolerance;

    #[doc(hidden)]
    impl Config {
        pub fn api(&self) -> String {
            advertised::short(&self.api_url())
        }

        /// As [`Options::resolve`], but fails if an option that this type cannot hold differs from its default.
        pub fn resolve(args: &Said, env: &dyn Fn(&str) -> Option<String>) -> Result<Self, Faults> {
            let options = Options::resolve(args, env)?;
            let defaults = Options::from(options.config);
            let holds_tolerance = match (options.rollback_tolerance, defaults.rollback_tolerance) {
                (RollbackTolerance::Disks(1), RollbackTolerance::Default) => true,
                (wanted, default) => wanted == default,
            };
            let lost = if !holds_tolerance {
                "rollback-tolerance"
            } else if options.fast_elections {
                "fast-elections"
            } else if options.max_feature_level != defaults.max_feature_level {
                "max-feature-level"
            } else if options.kv != defaults.kv {
                "kv-quota, kv-app-quota, kv-all-apps-quota or kv-retention"
            } else if options.apps.is_some() {
                "app-kms-roots"
            } else if options.client_ca.is_some() {
                "http-client-ca"
            } else if options.anchor.is_some() {
                "anchor-contract"
            } else if options.backup.is_some() {
                "backup-to"
            } else if options.strict_signing {
                "strict-signing"
            } else if options.cluster_ca {
                "http-tls cluster"
            } else if options.contract_rule.is_some() {
                "contract_delay_s"
            } else {
                return Ok(defaults.config);
            };
            Err(Faults(vec![Fault {
                origin: lost.to_owned(),
                expected: String::new(),
                found: format!("This program cannot apply {lost}"),
                remedy: "call Options::resolve and run_with instead of Config::resolve and run"
                    .to_owned(),
            }]))
        }
    }
}

pub mod control {
    pub use crate::http::control::{ControlError, serve};
}

pub mod courier {
    pub use super::engine::Service;
    pub use crate::peers::raft_transport::{Inbox, LinkTransport as LinkCourier, Waiting};
}

pub mod desk {
    pub use crate::driver::commands::{ASKS_MAX, Ask, CommandQueue as Desk, Progress, Reply};
    pub use crate::observe::alerts::Alert;
    use synod_ledger::{News, TradeRecord};
    use tokio::sync::{broadcast, mpsc};

    #[doc(hidden)]
    impl Desk {
        pub fn follow(&self, news: &News) {
            if let News::Offered {
                ticket: Some(ticket),
                offer,
            } = news
                && let Some(client) = crate::lock(&self.waiting).get_mut(ticket)
            {
                client.trade = Some(offer.id);
            }
        }

        pub fn decided(&self, record: &TradeRecord) {
            crate::lock(&self.waiting).retain(|_, client| {
                let is_decided = client.trade == Some(record.offer.id);
                if is_decided {
                    client.send(Progress::Offered(record.offer));
                    client.send(Progress::Decided(*record));
                }
                !is_decided
            });
        }

        pub fn say(&self, line: String) {
            self.notifier.say(line);
        }

        pub fn lines(&self) -> (Vec<String>, broadcast::Receiver<String>) {
            self.notifier.lines()
        }

        pub fn alerts(&self) -> mpsc::Receiver<(Alert, String)> {
            self.notifier.alerts()
        }

        pub fn alert(&self, alert: Alert, text: &str) {
            self.notifier.alert(alert, text);
        }
    }
}

pub mod disk {
    pub use crate::datadir::{
        CONTROL, DataDir as Disk, DataDirError as DiskError, Outbox, Unsynced, examine,
    };
}

pub mod endpoint {
    pub use synod_net::endpoint::{Endpoint, Gateway, Gateways, may_dial};
}

pub mod errands;

pub mod events {
    pub use crate::observe::events::{
        Events, LISTENERS_HERE_MAX, LISTENERS_MAX, Listener, Subject,
    };
}

pub mod facts {
    pub use crate::observe::status::{
        LedgerStatus as LedgerFact, Missing, PeerStatus as PeerFact, Phase, SharedStatus as Board,
        StatusSnapshot as Facts, Told, Trouble, waiting,
    };
}

pub mod gas {
    use super::{desk::Desk, facts::Board};
    use crate::contract::gas::{self, GasMonitor};
    pub use crate::contract::gas::{ELECTIONS_LOW, first_wei};
    pub use crate::observe::status::Gas;
    use std::sync::Arc;

    pub struct Keeper {
        pub token: synod_wire::Token,
        pub chain: synod_chain::Chain,
        pub wallet: Arc<synod_chain::Wallet>,
        pub board: Arc<Board>,
        pub desk: Arc<Desk>,
    }

    pub async fn keep(keeper: Keeper) {
        let monitor = GasMonitor {
            token: keeper.token,
            chain: keeper.chain,
            wallet: keeper.wallet,
            board: keeper.board,
            notifier: Arc::clone(&keeper.desk.notifier),
            metrics: Arc::default(),
            max_age_s: u64::MAX,
            max_lifetime_s: Default::default(),
        };
        gas::keep_every(monitor, gas::interval(false)).await;
    }
}

pub(crate) mod http {
    pub use crate::config::TokenHash;
    pub use synod_api::types::Consistency;
    pub use synod_net::certificate::{Certificate, CertificateFiles, Certificates};
    pub mod problem {
        pub use synod_api::problem::Problem;
    }
    pub mod types {
        pub use synod_api::types::*;
    }
}

pub mod lines {
    pub use crate::observe::messages::{
        CANCELLED_IN_MEMORY, CLOSED, LOSS_ACCEPTED, LOSS_WAITS, NO_ROOM_TO_SAY, NOTHING_LOST, ROOM,
        Severity as Loudness, UNLED, expired, full, lost, of_cluster, of_ledger, said, waits,
    };
}

pub mod links {
    pub use synod_net::links::{
        BODY_LEN_MAX, EVIDENCE_WITHIN, Fetched, HANDSHAKE_MAX, HANDSHAKES_MAX,
        HANDSHAKES_PER_ADDRESS, HANDSHAKES_PER_SHARED_ADDRESS, IDLE_MAX, IN_FLIGHT_MAX,
        INCOMING_PER_PEER_MAX, LinkError, LinkListener, LinkPeer, LinkService, LinkSettings,
        LinkStats, Links, PeerResolver as PeerBook, Wanted,
    };
}

pub mod metrics {
    pub use crate::observe::metrics::{Counted, Metrics, Queues, Shown};
}

pub mod post {
    pub use synod_net::send_queue::SendQueues as Post;
}

pub mod renewal {
    use super::{attester::Attester, desk::Desk, facts::Board, metrics::Metrics};
    use crate::identity::renewal::Renewer;
    pub use crate::identity::renewal::{Effect, Event, Renewal};
    use std::sync::Arc;

    pub struct Keeper {
        pub token: synod_wire::Token,
        pub incarnation: synod_wire::Incarnation,
        pub attester: Arc<Attester>,
        pub chain: synod_chain::Chain,
        pub wallet: Arc<synod_chain::Wallet>,
        pub desk: Arc<Desk>,
        pub board: Arc<Board>,
        pub metrics: Arc<Metrics>,
    }

    pub async fn keep(keeper: Keeper, expires_at: u64) -> String {
        let renewer = Renewer {
            token: keeper.token,
            incarnation: keeper.incarnation,
            attester: keeper.attester,
            chain: keeper.chain,
            wallet: keeper.wallet,
            notifier: Arc::clone(&keeper.desk.notifier),
            status: keeper.board,
            metrics: keeper.metrics,
        };
        renewer.run(expires_at).await
    }
}

pub mod tls {
    pub use synod_net::tls::{ALPN, PinDiffers, TlsFault, TlsIdentity, spki_hash};
}

pub mod udp {
    pub use synod_net::udp::{
        Datagram, FirstLook, Look, QUEUE_LEN_MAX, Tally, Udp, UdpError, UdpSettings, UdpStats, Via,
    };
}

pub mod watcher {
    pub use crate::contract::watcher::{SHORT_MAX, Sight, Watcher, short_max};

    #[doc(hidden)]
    impl Watcher {
        pub async fn follow(self, sights: tokio::sync::mpsc::Sender<Sight>) {
            self.follow_from(None, Default::default(), sights).await;
        }
    }
}

pub mod ways {
    pub use synod_net::paths::{PathSelector as Ways, PeerPath as Way, Transport};
}

pub mod webhook {
    use crate::observe::alerts::{Alert, Notifier, Topic};
    pub use crate::observe::webhook::{PAUSE, Webhook};
    use tokio::sync::{mpsc, oneshot};

    pub async fn keep(
        webhook: Webhook,
        alerts: mpsc::Receiver<(Alert, String)>,
        ends: oneshot::Receiver<()>,
    ) {
        crate::observe::webhook::deliver(webhook, alerts, ends).await;
    }

    impl Notifier {
        pub(crate) fn alerts(&self) -> mpsc::Receiver<(Alert, String)> {
            self.subscribe(|topic| match topic {
                Topic::Alert(alert) => Some(alert),
                _ => None,
            })
        }
    }
}
