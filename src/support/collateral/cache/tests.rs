//! Tests the cache with a scripted source and explicit times.

use super::*;
use crate::testing::{B0C06F, intel};
use dstack_simulator::hardware::{CollateralSpec, Hardware, Window};
use futures_util::{FutureExt, future::BoxFuture};
use std::{collections::VecDeque, sync::OnceLock};
use synod_attest::PckCa;

const DAY: u64 = 24 * 3_600;
const T0: u64 = 1_771_500_000;

fn hardware() -> &'static Hardware {
    static HARDWARE: OnceLock<Hardware> = OnceLock::new();
    HARDWARE.get_or_init(|| Hardware::new(&[7; 32]).unwrap())
}

fn simulated() -> PlatformId {
    PlatformId {
        fmspc: hardware().platform().fmspc,
        ca: PckCa::Platform,
    }
}

/// Signed collateral that is valid for 30 days from `issued`.
fn made(issued: u64, change: impl FnOnce(&mut CollateralSpec)) -> Endorsements {
    let until = issued + 30 * DAY;
    let window = Window { issued, until };
    let mut spec = CollateralSpec::in_window(hardware().platform(), window);
    change(&mut spec);
    Endorsements::parse(&hardware().collateral(&spec).unwrap().to_json()).unwrap()
}

fn numbered(issued: u64, number: u32) -> Endorsements {
    made(issued, |spec| {
        spec.tcb_info.evaluation_number = number;
        spec.qe_identity.evaluation_number = number;
    })
}

type Fetched = Result<Endorsements, CollateralError>;

/// A source that returns the queued results in order, and then fails.
#[derive(Clone, Default)]
struct Script {
    lines: Arc<Mutex<VecDeque<Fetched>>>,
    asked: Arc<Mutex<Vec<PlatformId>>>,
    /// If set, each fetch waits for a permit.
    gate: Option<Arc<Semaphore>>,
}

impl Script {
    fn cache(&self) -> Cache {
        Cache::new(Box::new(self.clone()), Arc::default())
    }

    fn says(&self, fetched: Fetched) {
        self.lines.lock().unwrap().push_back(fetched);
    }

    fn asked(&self) -> usize {
        self.asked.lock().unwrap().len()
    }
}

impl Source for Script {
    fn fetch(&self, platform: PlatformId) -> BoxFuture<'_, Fetched> {
        async move {
            self.asked.lock().unwrap().push(platform);
            if let Some(gate) = &self.gate {
                gate.acquire().await.unwrap().forget();
            }
            let fetched = self.lines.lock().unwrap().pop_front();
            fetched.unwrap_or_else(|| Err(down()))
        }
        .boxed()
    }

    fn name(&self) -> String {
        "script".to_owned()
    }
}

fn down() -> CollateralError {
    CollateralError::Unreachable {
        from: "script".to_owned(),
        cause: "down".to_owned(),
    }
}

/// A cache with verified collateral from `T0` on.
async fn proven(script: &Script, number: u32) -> (Cache, Endorsements) {
    let cache = script.cache();
    let it = numbered(T0, number);
    script.says(Ok(it.clone()));
    let got = cache.get(simulated(), T0).await.unwrap();
    cache.accepted(simulated(), &got, number);
    (cache, it)
}

#[test]
fn validity_is_the_intersection_of_all_parts() {
    let parts: [fn(&mut CollateralSpec) -> &mut Window; 4] = [
        |spec| &mut spec.tcb_info.window,
        |spec| &mut spec.qe_identity.window,
        |spec| &mut spec.root_crl.window,
        |spec| &mut spec.pck_crl.window,
    ];
    for (part, end_counts) in parts.into_iter().zip([1, 1, 0, 0]) {
        let it = made(T0, |spec| {
            part(spec).issued = T0 + DAY;
            part(spec).until = T0 + 2 * DAY;
        });
        let facts = Facts::read(&it).unwrap();
        assert_eq!(
            (facts.from, facts.until),
            (T0 + DAY, T0 + 2 * DAY + end_counts)
        );
    }
}

#[tokio::test]
async fn verified_collateral_is_cached_until_a_third_of_its_validity_is_left() {
    let script = Script::default();
    let (cache, it) = proven(&script, 17).await;
    for day in 0..20 {
        assert_eq!(*cache.get(simulated(), T0 + day * DAY).await.unwrap(), it);
    }
    assert_eq!(script.asked(), 1);
    let newer = numbered(T0 + 20 * DAY, 17);
    script.says(Ok(newer.clone()));
    let got = cache.get(simulated(), T0 + 20 * DAY + 60).await.unwrap();
    assert_eq!(*got, newer);
    assert_eq!(script.asked(), 2);
}

#[tokio::test]
async fn cached_collateral_is_used_until_expiry_while_the_source_fails() {
    let script = Script::default();
    let (cache, it) = proven(&script, 17).await;
    let end = Facts::read(&it).unwrap().until;
    for now in [end - 9 * DAY, end - 9 * DAY + RECHECK_S, end - 1] {
        assert_eq!(*cache.get(simulated(), now).await.unwrap(), it);
    }
    assert_eq!(script.asked(), 4);
    assert_eq!(cache.get(simulated(), end).await.unwrap_err(), down());
    // The cache recovers when the source does.
    script.says(Ok(numbered(end - DAY, 17)));
    let got = cache.get(simulated(), end + RECHECK_S).await.unwrap();
    assert_eq!(Facts::read(&got).unwrap().from, end - DAY);
}

#[tokio::test]
async fn failed_fetch_is_retried_after_a_pause() {
    let script = Script::default();
    let cache = script.cache();
    for now in T0..T0 + RETRY_S {
        assert_eq!(cache.get(simulated(), now).await.unwrap_err(), down());
    }
    assert_eq!(script.asked(), 1);
    script.says(Ok(numbered(T0, 17)));
    assert!(cache.get(simulated(), T0 + RETRY_S).await.is_ok());
    assert_eq!(script.asked(), 2);
}

#[tokio::test]
async fn renewal_of_ageing_collateral_is_rate_limited() {
    let script = Script::default();
    let (cache, it) = proven(&script, 17).await;
    let late = T0 + 25 * DAY;
    // The source has nothing newer yet.
    script.says(Ok(it.clone()));
    for second in [0, 1, RECHECK_S - 1] {
        assert_eq!(*cache.get(simulated(), late + second).await.unwrap(), it);
    }
    assert_eq!(script.asked(), 2);
    assert!(cache.get(simulated(), late + RECHECK_S).await.is_ok());
    assert_eq!(script.asked(), 3);
}

#[tokio::test]
async fn unverified_collateral_does_not_raise_the_floor() {
    let script = Script::default();
    let cache = script.cache();
    script.says(Ok(numbered(T0, 4_000_000_000)));
    cache.get(simulated(), T0).await.unwrap();
    assert_eq!(cache.floors.evaluation_number(simulated()), 0);
    // It was never verified, so it is fetched again and the honest response replaces it.
    let honest = numbered(T0, 17);
    script.says(Ok(honest.clone()));
    let got = cache.get(simulated(), T0 + UNPROVEN_S).await.unwrap();
    assert_eq!(*got, honest);
    cache.accepted(simulated(), &got, 17);
    assert_eq!(cache.floors.evaluation_number(simulated()), 17);
    cache.accepted(simulated(), &got, 16);
    assert_eq!(
        cache.floors.evaluation_number(simulated()),
        17,
        "it never falls"
    );
    assert_eq!(
        cache.floors.evaluation_number(B0C06F),
        0,
        "each platform has its own"
    );
}

#[tokio::test]
async fn cache_falls_back_from_unverified_to_verified_collateral() {
    let script = Script::default();
    let (cache, it) = proven(&script, 17).await;
    let late = T0 + 25 * DAY;
    let forged = Endorsements {
        tcb_info_signature: "00".repeat(64),
        ..numbered(late, 99)
    };
    script.says(Ok(forged.clone()));
    assert_eq!(*cache.get(simulated(), late).await.unwrap(), forged);
    let got = cache.get(simulated(), late + UNPROVEN_S).await.unwrap();
    assert_eq!(*got, it);
    assert_eq!(cache.floors.evaluation_number(simulated()), 17);
}

#[tokio::test]
async fn older_collateral_is_refused_with_both_numbers() {
    let at = T0 + 31 * DAY;
    let crl = |root: u64, pck: u64| {
        made(at, |spec| {
            spec.tcb_info.evaluation_number = 17;
            spec.qe_identity.evaluation_number = 17;
            (spec.root_crl.number, spec.pck_crl.number) = (root, pck);
        })
    };
    for (what, older, expected, found) in [
        ("tcbEvaluationDataNumber", numbered(at, 16), 17, 16),
        ("the root's CRL", crl(4, 9), 5, 4),
        ("the PCK CA's CRL", crl(5, 8), 9, 8),
    ] {
        let script = Script::default();
        let cache = script.cache();
        let first = made(T0, |spec| {
            (spec.root_crl.number, spec.pck_crl.number) = (5, 9);
        });
        cache.accepted(simulated(), &first, 17);
        script.says(Ok(older));
        let why = cache.get(simulated(), at).await.unwrap_err();
        let fetched = why.to_string();
        assert!(fetched.contains(what), "{fetched}");
        assert!(
            fetched.contains(&format!("of at least {expected}, found {found}")),
            "{fetched}"
        );
        script.says(Ok(crl(5, 9)));
        assert!(cache.get(simulated(), at + RETRY_S).await.is_ok());
    }
}

/// A part of collateral whose date is a floor.
type Dated = fn(&mut CollateralSpec) -> &mut Window;

/// Intel's CRLs all have number 1, so only the date reveals a rollback to before a revocation.
#[tokio::test]
async fn earlier_dates_under_the_same_numbers_are_refused_by_name_and_equal_ones_pass() {
    let at = T0 + 20 * DAY;
    let parts: [(&str, Dated); 4] = [
        ("thisUpdate (unix seconds) of the root's CRL", |spec| {
            &mut spec.root_crl.window
        }),
        ("thisUpdate (unix seconds) of the PCK CA's CRL", |spec| {
            &mut spec.pck_crl.window
        }),
        ("issueDate (unix seconds) of the TCB info", |spec| {
            &mut spec.tcb_info.window
        }),
        ("issueDate (unix seconds) of the QE identity", |spec| {
            &mut spec.qe_identity.window
        }),
    ];
    for (what, part) in parts {
        let script = Script::default();
        let cache = script.cache();
        let latest = made(T0, |spec| part(spec).issued = T0 + DAY);
        let number = Facts::read(&latest).unwrap().evaluation_number;
        cache.accepted(simulated(), &latest, number);
        script.says(Ok(made(T0, |spec| part(spec).issued = T0 + DAY - 1)));
        let why = cache.get(simulated(), at).await.unwrap_err();
        let (fetched, least) = (why.to_string(), T0 + DAY);
        let expected = format!("{what} of at least {least}, found {}", least - 1);
        assert!(fetched.contains(&expected), "{fetched}");
        script.says(Ok(latest));
        assert!(cache.get(simulated(), at + RETRY_S).await.is_ok());
    }
}

#[tokio::test]
async fn older_collateral_does_not_replace_valid_collateral() {
    let script = Script::default();
    let (cache, it) = proven(&script, 17).await;
    script.says(Ok(numbered(T0 + 25 * DAY, 16)));
    let got = cache.get(simulated(), T0 + 25 * DAY).await.unwrap();
    assert_eq!(*got, it);
}

#[tokio::test]
async fn expired_or_wrong_platform_collateral_is_refused() {
    let script = Script::default();
    let cache = script.cache();
    let over = numbered(T0, 17);
    let until = Facts::read(&over).unwrap().until;
    script.says(Ok(over));
    let why = cache.get(simulated(), until).await.unwrap_err();
    assert!(
        matches!(why, CollateralError::Expired { until: u, now, .. } if u == until && now == until),
        "{why}"
    );
    script.says(Ok(intel()));
    let why = cache.get(simulated(), until + RETRY_S).await.unwrap_err();
    assert!(matches!(why, CollateralError::Malformed { .. }), "{why}");
}

#[tokio::test]
async fn clock_set_back_does_not_block_fetching() {
    let script = Script::default();
    let cache = script.cache();
    assert!(cache.get(simulated(), T0 + 365 * DAY).await.is_err());
    script.says(Ok(numbered(T0, 17)));
    assert!(cache.get(simulated(), T0).await.is_ok());
}

#[tokio::test]
async fn concurrent_callers_share_one_fetch() {
    let gate = Arc::new(Semaphore::new(0));
    let script = Script {
        gate: Some(gate.clone()),
        ..Script::default()
    };
    script.says(Ok(numbered(T0, 17)));
    let cache = script.cache();
    let ask = || cache.get(simulated(), T0);
    let open = async {
        tokio::task::yield_now().await;
        gate.add_permits(3);
    };
    let (a, b, c, ()) = tokio::join!(ask(), ask(), ask(), open);
    assert!(a.is_ok() && b.is_ok() && c.is_ok());
    assert_eq!(script.asked(), 1);
}

#[tokio::test(start_paused = true)]
async fn caller_gets_busy_after_waiting_too_long_to_fetch() {
    let script = Script {
        gate: Some(Arc::new(Semaphore::new(0))),
        ..Script::default()
    };
    let cache = script.cache();
    let stuck = (0..FETCHES_MAX as u8).map(|n| cache.get(strange(n), T0));
    let mut stuck = std::pin::pin!(futures_util::future::join_all(stuck));
    assert!((&mut stuck).now_or_never().is_none());
    let why = cache.get(strange(200), T0).await.unwrap_err();
    assert!(matches!(why, CollateralError::Busy { .. }), "{why}");
    assert_eq!(script.asked(), FETCHES_MAX);
}

fn strange(n: u8) -> PlatformId {
    PlatformId {
        fmspc: [0xff, 0, 0, 0, 0, n],
        ca: PckCa::Platform,
    }
}

#[tokio::test]
async fn unverified_platforms_cannot_evict_verified_ones() {
    let script = Script::default();
    let (cache, it) = proven(&script, 17).await;
    for n in 0..=255 {
        let now = T0 + u64::from(n);
        assert!(cache.get(strange(n), now).await.is_err());
        assert!(cache.kept().len() <= PLATFORMS_MAX);
    }
    assert_eq!(*cache.get(simulated(), T0).await.unwrap(), it);
    assert_eq!(cache.floors.evaluation_number(simulated()), 17);
}

#[tokio::test]
async fn more_verified_platforms_than_are_kept_are_refused() {
    let script = Script::default();
    let cache = script.cache();
    for n in 0..PLATFORMS_MAX as u8 {
        cache.accepted(strange(n), &numbered(T0, 17), 17);
    }
    let why = cache.get(simulated(), T0).await.unwrap_err();
    assert!(
        matches!(
            why,
            CollateralError::TooManyPlatforms {
                limit: PLATFORMS_MAX
            }
        ),
        "{why}"
    );
    cache.accepted(simulated(), &numbered(T0, 17), 17);
    assert_eq!(cache.floors.evaluation_number(simulated()), 0);
}

#[tokio::test]
async fn a_saved_copy_stands_in_for_a_slow_source_only_until_it_answers() {
    let (dir, gate) = (tempfile::tempdir().unwrap(), Arc::new(Semaphore::new(0)));
    let (saved, newer) = (numbered(T0, 17), numbered(T0 + DAY, 18));
    Files::new(dir.path()).save(simulated(), &saved).unwrap();
    let script = Script {
        gate: Some(gate.clone()),
        ..Script::default()
    };
    let (cache, now) = (script.cache().saving_in(dir.path()), T0 + 2 * DAY);
    assert_eq!(*cache.get(simulated(), now).await.unwrap(), saved);
    cache.accepted(simulated(), &saved, 17);
    assert_eq!(cache.updates(), 0);

    script.says(Ok(newer.clone()));
    gate.add_permits(1);
    cache.await_source(simulated()).await;
    assert_eq!(cache.updates(), 1);
    assert_eq!(*cache.get(simulated(), now).await.unwrap(), newer);

    // The answer has verified no quote, as if it revoked them all. Now the cache waits for the source.
    let mut again = std::pin::pin!(cache.get(simulated(), now + UNPROVEN_S));
    let early = tokio::time::timeout(2 * SAVED_AFTER, &mut again).await;
    assert!(early.is_err());
    script.says(Ok(newer.clone()));
    gate.add_permits(1);
    assert_eq!(*again.await.unwrap(), newer);
}
