//! No quote with one flipped bit passes: the default run flips a sample. The ignored tests flip every bit of the first
//! 1,252 bytes and one bit of every later byte, in a simulated quote and in a real one.
//! `SYNOD_SWEEP` sets a percentage of all bits to flip as well, up to 100.

#![allow(clippy::disallowed_methods)] // asks the environment how much to sweep

use crate::own;
use crate::real;

use dstack_simulator::hardware::QuoteForm;
use std::io::Write as _;
use synod_attest::{Policy, TrustRoots, verify_platform};

/// Up to here every byte of a version 4 quote has a place of its own; the certificates follow.
const BEFORE_CERTIFICATES: usize = 1_252;

/// Bits by their number: eight of each byte, the lowest first.
fn dense(bytes: usize) -> impl Iterator<Item = usize> {
    let first = BEFORE_CERTIFICATES.min(bytes);
    (0..first * 8).chain((first..bytes).map(|byte| byte * 8 + byte % 8))
}

/// Evenly spread over the quote, with another bit of a byte each time.
fn share(bytes: usize, percent: usize) -> impl Iterator<Item = usize> {
    (0..bytes * 8).filter(move |bit| (bit * 37 + bit / 8) % 100 < percent)
}

fn percent() -> usize {
    std::env::var("SYNOD_SWEEP").map_or(0, |text| text.parse().expect("percent of all bits"))
}

/// Flips each of these bits alone; nothing of it may pass.
fn sweep(
    name: &str,
    quote: &[u8],
    bits: impl Iterator<Item = usize>,
    passes: impl Fn(&[u8]) -> bool,
) {
    assert!(passes(quote), "{name}: the quote itself has to pass");
    let mut copy = quote.to_vec();
    let (mut tried, mut accepted) = (0, Vec::new());
    for bit in bits {
        copy[bit / 8] ^= 1 << (bit % 8);
        tried += 1;
        if passes(&copy) {
            accepted.push((bit / 8, bit % 8));
        }
        copy[bit / 8] ^= 1 << (bit % 8);
    }
    assert_eq!(copy, quote, "each bit was flipped back");
    writeln!(
        std::io::stderr(),
        "sweep {name}: {tried} of {} bits flipped, {} accepted",
        quote.len() * 8,
        accepted.len()
    )
    .ok();
    assert!(
        accepted.is_empty(),
        "{name}: accepted (byte, bit): {accepted:?}"
    );
}

fn sweep_own(name: &str, form: QuoteForm, bits: impl FnOnce(usize) -> Vec<usize>) {
    let mut shown = own::guest_with(|guest| guest.form = form);
    let quote = std::mem::take(&mut shown.document.quote);
    let shown = std::cell::RefCell::new(shown);
    let passes = |bytes: &[u8]| {
        let mut shown = shown.borrow_mut();
        shown.document.quote.clear();
        shown.document.quote.extend(bytes);
        shown.verdict().is_admissible()
    };
    sweep(name, &quote, bits(quote.len()).into_iter(), passes);
}

fn sweep_real(test: &str, bits: impl FnOnce(usize) -> Vec<usize>) {
    let (Some(quote), Some(collateral)) = (
        real::quote(test, real::A),
        real::collateral(test, real::B0C06F_2025.0),
    ) else {
        return;
    };
    let (policy, roots, now) = (
        Policy::default(),
        TrustRoots::production(),
        real::B0C06F_2025.1,
    );
    let passes = |bytes: &[u8]| {
        let judged = verify_platform(bytes, Some(&collateral), &policy, &roots, now);
        judged.reason.is_none()
    };
    sweep("A", &quote, bits(quote.len()).into_iter(), passes);
}

#[test]
fn no_flipped_bit_of_a_sample_passes() {
    // An odd step reaches every bit position. This one is below 128, so it reaches every field of 16 bytes before the
    // certificates.
    let sample = |bytes| dense(bytes).step_by(127).collect();
    sweep_own("own, version 4, sample", QuoteForm::V4, sample);
    sweep_own("own, version 5, sample", QuoteForm::V5Td15Ex, |_| {
        (0..1_100 * 8).step_by(127).collect()
    });
    sweep_real("no_flipped_bit_of_a_sample_passes", sample);
}

#[test]
#[ignore = ".ci/search"]
fn no_flipped_bit_of_a_simulated_quote_passes() {
    sweep_own("own, version 4", QuoteForm::V4, |bytes| {
        dense(bytes).collect()
    });
}

#[test]
#[ignore = ".ci/search"]
fn no_flipped_bit_of_a_version_5_quote_passes() {
    // header, body and what is between them and the QE report; behind it the forms are alike
    sweep_own("own, version 5", QuoteForm::V5Td15Ex, |_| {
        (0..1_100 * 8).collect()
    });
}

#[test]
#[ignore = ".ci/search"]
fn no_flipped_bit_of_a_real_quote_passes() {
    sweep_real("no_flipped_bit_of_a_real_quote_passes", |bytes| {
        dense(bytes).collect()
    });
}

#[test]
fn no_bit_of_a_larger_share_passes() {
    let percent = percent();
    assert!(percent <= 100, "expected 0 to 100 percent, found {percent}");
    if percent > 0 {
        let bits = |bytes| share(bytes, percent).collect();
        sweep_own("own, version 4, share", QuoteForm::V4, bits);
        sweep_real("no_bit_of_a_larger_share_passes", bits);
    }
}
