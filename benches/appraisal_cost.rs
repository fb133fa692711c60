//! Measures one appraisal, and separately dcap-qvl and parsing. `benches/campaign appraisal` reads the line of JSON.
//! `SYNOD_COST_SECONDS` sets the duration. The default is only a smoke test.
//!
//! The candidates alternate every 100 ms on one thread, so that machine load affects them equally. The measure is the
//! thread's CPU time as the kernel reports it.

#![allow(clippy::unwrap_used)] // A failed step ends the measurement.
#![allow(clippy::disallowed_methods)] // The crate is pure, but its benchmark needs a clock.

use dcap_qvl::configs::RingConfig;
use dcap_qvl::verify::QuoteVerifier;
use dcap_qvl::{QuoteCollateralV3, QuotePolicy};
use dstack_simulator::hardware::Hardware;
use serde_json::{Value, json};
use std::hint::black_box;
use std::time::{Duration, Instant};
use synod_attest::{Document, Endorsements, event_log, keychain, quote};
use synod_testing::guest;

/// A candidate runs this long before the next one has its turn.
const TURN: Duration = Duration::from_millis(100);
const TURNS_MIN: usize = 1;

struct Candidate<'a> {
    name: &'static str,
    run: Box<dyn Fn() + 'a>,
    runs: u64,
    /// CPU microseconds of one run, for each turn.
    turns: Vec<f64>,
}

impl<'a> Candidate<'a> {
    fn new(name: &'static str, run: impl Fn() + 'a) -> Self {
        Self {
            name,
            run: Box::new(run),
            runs: 0,
            turns: Vec::new(),
        }
    }

    fn turn(&mut self) {
        let (begun, before, mut runs) = (Instant::now(), cpu_ns(), 0);
        while begun.elapsed() < TURN {
            (self.run)();
            runs += 1;
        }
        let used = cpu_ns() - before;
        self.turns.push(used as f64 / 1e3 / runs as f64);
        self.runs += runs;
    }

    fn summary(mut self) -> (String, Value) {
        self.turns.sort_by(f64::total_cmp);
        let rank = |percent: usize| self.turns[(self.turns.len() - 1) * percent / 100];
        let told = json!({
            "runs": self.runs, "turns": self.turns.len(),
            "p50_us": rank(50), "p90_us": rank(90), "max_us": rank(100),
        });
        (self.name.to_owned(), told)
    }
}

/// CPU time of this thread.
fn cpu_ns() -> u64 {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    text.split_whitespace().next().unwrap().parse().unwrap()
}

fn seconds() -> f64 {
    std::env::var("SYNOD_COST_SECONDS").map_or(0.0, |text| text.parse().expect("seconds"))
}

fn main() {
    let shown = guest::guest().show();
    shown.assert_simulated("what is measured passes");
    let bytes = {
        let mut document = shown.document.clone();
        document.endorsements = shown.endorsements.clone();
        document.to_json()
    };
    let json = serde_json::to_string(&shown.endorsements).unwrap();
    let collateral: QuoteCollateralV3 = serde_json::from_str(&json).unwrap();
    let root = Hardware::new(&guest::SEED).unwrap().root_der().to_vec();
    let verifier = QuoteVerifier::<RingConfig>::new_with_config(root);
    let (quote_bytes, log, now) = (&shown.document.quote, &shown.document.event_log, shown.now);
    let policy = QuotePolicy::strict(now);

    let mut all = [
        Candidate::new("appraise", || {
            assert!(black_box(shown.verdict()).is_admissible());
        }),
        Candidate::new("dcap_qvl", || {
            let claims = verifier.verify_with_policy(quote_bytes, collateral.clone(), now, &policy);
            black_box(claims).expect("the same evidence");
        }),
        Candidate::new("key_chain", || {
            let chain = &shown.document.key_chain;
            let app = &shown.policy.app_ids[0];
            let end = keychain::signer(
                &chain.derived_public,
                black_box(&chain.purpose),
                app,
                &chain.signatures,
            );
            black_box(end).expect("the same chain");
        }),
        Candidate::new("document", || {
            black_box(Document::parse(black_box(&bytes))).expect("a document");
        }),
        Candidate::new("collateral", || {
            black_box(Endorsements::parse(black_box(&json))).expect("collateral");
        }),
        Candidate::new("quote_and_log", || {
            black_box(quote::parse(black_box(quote_bytes))).expect("a quote");
            black_box(event_log::replay_rtmr3(black_box(log))).expect("a log");
        }),
    ];
    let end = Instant::now() + Duration::from_secs_f64(seconds());
    while Instant::now() < end || all[0].turns.len() < TURNS_MIN {
        all.iter_mut().for_each(Candidate::turn);
    }
    let told: serde_json::Map<_, _> = all.into_iter().map(Candidate::summary).collect();
    let ran = |it: &Value| it["runs"].as_u64() > Some(0) && it["p50_us"].as_f64() >= Some(0.0);
    assert!(told.values().all(ran), "{told:?}");
    println!("{}", Value::Object(told));
}
