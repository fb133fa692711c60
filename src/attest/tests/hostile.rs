//! Ten thousand hostile documents from one seed. None may pass or panic, every refusal is short and printable, and
//! memory stays bounded. `SYNOD_HOSTILE` sets another number of documents.

#![allow(unreachable_pub)] // a test program exports nothing
#![allow(clippy::unwrap_used)] // a test says what it expects by failing
#![allow(clippy::disallowed_methods)] // looks at the clock and at its own memory, to tell the costs

mod breed;

use breed::Breeder;
use own::{Shown, claims, guest};
use std::io::Write as _;
use std::time::{Duration, Instant};
use synod_attest::{Class, Document, Reason, appraise};
use synod_testing::guest as own;

const SEED: u64 = 0x5eed_0005;
const DOCUMENTS: usize = 10_000;
/// What all of it may add to the memory of this process, at most.
const PEAK_MAX_KB: u64 = 64 * 1_024;
/// The words of one refusal, with both values of a comparison.
const WORDS_MAX: usize = 8_000;

/// Judged as a node judges a document that it fetched.
fn judge(shown: &Shown, bytes: &[u8]) -> Result<Document, String> {
    let document = Document::parse(bytes).map_err(|refused| {
        let verdict = synod_attest::Verdict::unreadable(refused);
        assert!(matches!(
            verdict.class(),
            Class::Refused(Reason::Document(_))
        ));
        verdict.to_string()
    })?;
    let verdict = appraise(
        &document.evidence(),
        document.endorsements.as_ref(),
        &shown.expected,
        &shown.policy,
        &shown.roots,
        shown.now,
    );
    for check in verdict.checks() {
        fit_for_a_terminal(&check.expected);
        fit_for_a_terminal(&check.found);
    }
    match verdict.is_admissible() {
        true => Ok(document),
        false => Err(verdict.to_string()),
    }
}

fn fit_for_a_terminal(text: &str) {
    assert!(
        text.chars().count() <= WORDS_MAX,
        "expected few words, found {} characters: {text:.200}",
        text.chars().count()
    );
    assert!(
        !text.chars().any(char::is_control),
        "expected printable words, found {text:?}"
    );
}

/// A line of /proc/self/status, in KiB.
fn memory(line: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let found = status.lines().find(|text| text.starts_with(line)).unwrap();
    found.split_whitespace().nth(1).unwrap().parse().unwrap()
}

fn count() -> usize {
    std::env::var("SYNOD_HOSTILE").map_or(DOCUMENTS, |text| text.parse().expect("a number"))
}

#[test]
fn a_thousand_hostile_documents_are_refused_without_a_panic_and_in_bounded_memory() {
    refuses(1_000);
}

#[test]
#[ignore = ".ci/search"]
fn ten_thousand_hostile_documents_are_refused_without_a_panic_and_in_bounded_memory() {
    refuses(count());
}

fn refuses(documents: usize) {
    let mut shown = guest().show();
    shown.document.endorsements = shown.endorsements.clone();
    let good = shown.document.to_json();
    let passed = judge(&shown, &good).expect("the document that all of them come from passes");
    let original = claims::of(&passed);
    let mut breeder = Breeder::new(SEED, &good);
    let before = memory("VmRSS");
    // so that the peak is ours and not that of the test's beginning
    std::fs::write("/proc/self/clear_refs", "5").unwrap();

    let (mut slowest, mut alike, mut refused) = (Duration::ZERO, 0, 0);
    let mut kinds = std::collections::BTreeMap::new();
    let started = Instant::now();
    while refused < documents {
        let (kind, bytes) = breeder.document();
        let begun = Instant::now();
        let judged = judge(&shown, &bytes);
        slowest = slowest.max(begun.elapsed());
        match judged {
            Err(words) => {
                fit_for_a_terminal(&words);
                refused += 1;
                *kinds.entry(kind).or_insert(0) += 1;
            }
            // another way of writing the same: no attack
            Ok(document) => {
                let claimed = claims::of(&document);
                assert_eq!(
                    claimed, original,
                    "{kind} of seed {SEED:#x} was let through"
                );
                alike += 1;
            }
        }
        assert!(
            alike <= 100 + refused / 10,
            "{kind}: hostility that changes nothing"
        );
    }
    let peak = memory("VmHWM") - before.min(memory("VmHWM"));
    writeln!(
        std::io::stderr(),
        "hostile: {refused} refused, {alike} said the same in another way; {:.1} s in all, {:.1} ms the slowest, \
         {peak} KiB at the most; {kinds:?}",
        started.elapsed().as_secs_f64(),
        slowest.as_secs_f64() * 1e3,
    )
    .ok();
    assert_eq!(
        kinds.len(),
        breed::KINDS.len(),
        "every kind had its turn: {kinds:?}"
    );
    assert!(
        peak < PEAK_MAX_KB,
        "expected less than {PEAK_MAX_KB} KiB, found {peak}"
    );
}
