//! Warns before Intel demotes this platform. The node checks its own quote against Intel's standard collateral and
//! against the early collateral, which holds the coming TCB level.
//!
//! The result only informs the operator. The collateral fetched here is not used for admissions.

use crate::config::Config;
use crate::identity::attester::{Attester, collateral_place};
use crate::observe::metrics::Metrics;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use synod_api::types::{Tcb, TcbState};
use synod_attest::date::{day, utc};
use synod_attest::tcb::{Assessment, assess};
use synod_attest::{Policy, Reason, quote};
use synod_collateral::{CollateralError, Source, early_source, source};

/// What to do about a demotion.
pub const REMEDY: &str = crate::observe::conditions::TCB_REMEDY;
/// Between two checks.
const CHECK_EVERY: Duration = Duration::from_secs(12 * 3_600);
/// After a check that failed. It doubles up to [`CHECK_EVERY`].
const RETRY_MIN: Duration = Duration::from_secs(60);

/// Why the platform could not be checked.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CheckError {
    /// There is no source of collateral, or it is a file.
    #[error("Intel's coming TCB level is not checked. Set --collateral to Intel's PCS or a PCCS.")]
    NoServer,
    /// The source did not answer with collateral.
    #[error("Cannot fetch collateral to check Intel's coming TCB level: {0}")]
    Fetch(#[from] CollateralError),
    /// The quote or the collateral did not verify.
    #[error("Cannot check Intel's coming TCB level: {0}")]
    Verify(#[from] Reason),
}

/// Checks the platform of `quote` at `now` (Unix seconds). `agent` is the guest agent's socket.
pub async fn check(
    config: &Config,
    agent: &Path,
    quote: &[u8],
    now: u64,
) -> Result<Tcb, CheckError> {
    // The configuration has already rejected a malformed place.
    let place = collateral_place(config, agent).ok().flatten();
    let place = place.ok_or(CheckError::NoServer)?;
    let (policy, trust_roots) = (&config.policy, config.policy.trust_roots());
    let root = quote::parse(quote).map_err(Reason::from)?.root_hash();
    trust_roots.find(&root).ok_or(Reason::UnknownRoot)?;
    let platform = quote::platform_id(quote).map_err(Reason::from)?;
    let under = async |source: Box<dyn Source>| -> Result<Assessment, CheckError> {
        let collateral = source.fetch(platform).await?;
        Ok(assess(quote, &collateral, policy, &trust_roots, now)?)
    };
    let mut assessed = under(source(&place)).await?;
    let mut tcb = if assessed.demoted {
        demoted(&assessed, now)
    } else {
        assessed = under(early_source(&place).ok_or(CheckError::NoServer)?).await?;
        forecast(&assessed, now)
    };
    if assessed.status == "OutOfDate" {
        tcb.detail += unusable_grace(policy, &assessed);
    }
    Ok(tcb)
}

/// Says why a policy that seems to have a grace period gives none to an `OutOfDate` platform.
fn unusable_grace(policy: &Policy, assessed: &Assessment) -> &'static str {
    let listed = policy.tcb_statuses.contains(&assessed.status);
    match (listed, policy.out_of_date_grace_s > 0) {
        (true, false) => " A grace period also needs out_of_date_grace_s.",
        (false, true) => " A grace period also needs OutOfDate in tcb_statuses.",
        (true, true) if assessed.demoted_at.is_none() => {
            " The date of the demotion is not known, so the grace period counts from the TCB level's own date."
        }
        (true, true) | (false, false) => "",
    }
}

fn status(assessed: &Assessment) -> String {
    match assessed.advisories.is_empty() {
        true => assessed.status.clone(),
        false => format!("{} ({})", assessed.status, assessed.advisories.join(", ")),
    }
}

fn demoted(standard: &Assessment, now: u64) -> Tcb {
    let (state, admission) = match standard.grace_until {
        Some(end) if now <= end => {
            let until = format!("The policy admits it until {}.", utc(end));
            (TcbState::GracePeriod, until)
        }
        Some(_) | None => (TcbState::Rejected, "The policy rejects it.".to_owned()),
    };
    Tcb {
        state,
        deadline: standard.grace_until,
        detail: format!(
            "Intel rates this platform {}. {admission}",
            status(standard)
        ),
    }
}

fn forecast(early: &Assessment, now: u64) -> Tcb {
    if !early.demoted {
        return Tcb {
            state: TcbState::Current,
            deadline: None,
            detail: format!(
                "This platform is {} under the newest TCB level that the collateral source has.",
                early.status
            ),
        };
    }
    // A grace period that ends before the demotion gives no extra time.
    let deadline = early
        .demoted_at
        .map(|at| at.max(early.grace_until.unwrap_or(0)));
    let mut when = match early.demoted_at {
        Some(at) if at > now => format!("Intel is expected to enforce it on {}.", day(at)),
        Some(at) => format!("Intel may enforce it any day; it was due on {}.", day(at)),
        None => "The date on which Intel enforces it is not known.".to_owned(),
    };
    match deadline.filter(|end| Some(*end) > early.demoted_at) {
        Some(end) => when += &format!(" The policy's grace period ends on {}.", day(end)),
        None if early.demoted_at.is_some() => when += " The policy then rejects this node.",
        None => {}
    }
    Tcb {
        state: TcbState::UpdatePending,
        deadline,
        detail: format!(
            "Intel's coming TCB level rates this platform {}. {when}",
            status(early)
        ),
    }
}

/// Checks periodically, and reports to `/status` and the metrics.
pub(crate) struct Monitor {
    pub(crate) config: Arc<Config>,
    pub(crate) attester: Arc<Attester>,
    pub(crate) metrics: Arc<Metrics>,
}

impl Monitor {
    /// Runs until it is aborted.
    pub(crate) async fn run(self) {
        let mut retry = RETRY_MIN;
        loop {
            if self.check_once().await {
                retry = RETRY_MIN;
                tokio::time::sleep(CHECK_EVERY).await;
            } else {
                tokio::time::sleep(retry).await;
                retry = (retry * 2).min(CHECK_EVERY);
            }
        }
    }

    /// Returns whether the check was made.
    async fn check_once(&self) -> bool {
        let attester = &self.attester;
        let Some(own) = attester.current() else {
            return false;
        };
        let (socket, now) = (attester.agent_socket(), attester.now_s());
        let tcb = match check(&self.config, socket, &own.document.quote, now).await {
            Ok(tcb) => tcb,
            Err(why) => {
                tracing::info!("{why}");
                // A failed check does not withdraw a warning.
                if !self.metrics.tcb().is_some_and(|tcb| tcb.needs_update()) {
                    self.metrics.show_tcb(unknown(&why));
                }
                return false;
            }
        };
        self.metrics.show_tcb(tcb);
        true
    }
}

/// `/status` is public, so it repeats nothing that the collateral source wrote.
fn unknown(why: &CheckError) -> Tcb {
    let detail = match why {
        CheckError::NoServer => why.to_string(),
        CheckError::Fetch(_) | CheckError::Verify(_) => {
            "Cannot check Intel's coming TCB level. The node's log says why.".to_owned()
        }
    };
    Tcb {
        state: TcbState::Unknown,
        deadline: None,
        detail,
    }
}
