//! Hostile evidence: a letter for the part that is replaced, then the part. `D` the whole document, `Q` quote, `L` event log,
//! `C` compose text, `V` vm_config, `M` the image's measurement (properly hashed, so that it is read), `E` collateral as JSON,
//! `T` TCB info, `I` QE identity, `R` the root's and `P` the PCK CA's revocation list, `S` a link of the key chain.
//!
//! Nothing panics; nothing passes that says anything else than the good document; all words are fit for a terminal.

#![no_main]

use dstack_simulator::hardware::QuoteForm;
use libfuzzer_sys::{Corpus, fuzz_target};
use sha2::{Digest, Sha256};
use std::sync::LazyLock;
use synod_attest::{Document, Endorsements, Verdict, appraise, quote};
use synod_testing::guest::{self as own, Shown, claims};

/// Most characters of one text in a verdict.
const WORDS_MAX: usize = 8_000;

static GOOD: LazyLock<Shown> = LazyLock::new(|| {
    let mut shown = own::guest().show();
    shown.document.endorsements = shown.endorsements.clone();
    assert!(judge(&shown, &shown.document).is_admissible());
    shown
});

/// The same guest quoted in every form; each of them passes.
static GENUINE: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| {
    let quote = |form| own::guest_with(|guest| guest.form = form).document.quote;
    QuoteForm::ALL.map(|form| unpadded(&quote(form))).into()
});

fn unpadded(quote: &[u8]) -> Vec<u8> {
    let zeros = quote.iter().rev().take_while(|byte| **byte == 0).count();
    quote[..quote.len() - zeros].to_vec()
}

fuzz_target!(|input: &[u8]| -> Corpus {
    let Some((part, bytes)) = input.split_first() else {
        return Corpus::Reject;
    };
    let mut shown = GOOD.clone();
    let Some(()) = replace(&mut shown, *part, bytes) else {
        return Corpus::Reject;
    };
    let verdict = judge(&shown, &shown.document);
    words(&verdict.to_string());
    for check in verdict.checks() {
        words(&check.expected);
        words(&check.found);
    }
    if verdict.is_admissible() {
        assert!(*part != b'M', "no measurement is that of this guest");
        if GENUINE.contains(&unpadded(&shown.document.quote)) {
            shown.document.quote = GOOD.document.quote.clone();
        }
        let claimed = claims::of(&shown.document);
        assert!(
            claimed.says(&claims::of(&GOOD.document)),
            "let through: {claimed:?}"
        );
    }
    Corpus::Keep
});

fn judge(shown: &Shown, document: &Document) -> Verdict {
    appraise(
        &document.evidence(),
        document.endorsements.as_ref(),
        &shown.expected,
        &shown.policy,
        &shown.roots,
        shown.now,
    )
}

/// `None` = nothing to judge: another letter, no text where text has to be, or no document.
fn replace(shown: &mut Shown, part: u8, bytes: &[u8]) -> Option<()> {
    let document = &mut shown.document;
    let text = || std::str::from_utf8(bytes).ok().map(str::to_owned);
    match part {
        b'D' => *document = parsed(bytes)?,
        b'Q' => {
            document.quote = bytes.to_vec();
            let _ = quote::platform_id(bytes);
        }
        b'L' => document.event_log = text()?,
        b'C' => document.compose = text()?,
        b'V' => document.vm_config = text()?,
        b'M' => image(shown, bytes),
        b'S' => *document.key_chain.signatures.first_mut()? = bytes.to_vec(),
        b'E' => match Endorsements::parse(&text()?) {
            Ok(endorsements) => document.endorsements = Some(endorsements),
            Err(refused) => {
                words(&refused.to_string());
                return None;
            }
        },
        b'T' | b'I' | b'R' | b'P' => {
            let endorsements = document.endorsements.as_mut()?;
            match part {
                b'T' => endorsements.tcb_info = text()?,
                b'I' => endorsements.qe_identity = text()?,
                b'R' => endorsements.root_ca_crl = hex::encode(bytes),
                _ => endorsements.pck_crl = hex::encode(bytes),
            }
        }
        _ => return None,
    }
    Some(())
}

/// What is parsed comes back as it is written.
fn parsed(bytes: &[u8]) -> Option<Document> {
    match Document::parse(bytes) {
        Ok(document) => {
            let again = Document::parse(&document.to_json());
            assert_eq!(again.as_ref(), Ok(&document), "written and read again");
            Some(document)
        }
        Err(refused) => {
            let verdict = Verdict::unreadable(refused);
            assert!(!verdict.is_admissible());
            words(&verdict.to_string());
            None
        }
    }
}

/// An image of this measurement, allowed by its hash and by nothing else.
fn image(shown: &mut Shown, measurement: &[u8]) {
    let line = format!(
        "{}  measurement.tdx.cbor\n",
        hex::encode(Sha256::digest(measurement))
    );
    let hash: [u8; 32] = Sha256::digest(&line).into();
    shown.document.vm_config = serde_json::json!({
        "os_image_hash": hex::encode(hash),
        "tdx_measurement": { "checksum_file": base64(line.as_bytes()), "measurement": base64(measurement) },
    })
    .to_string();
    shown.policy.measurements.clear();
    shown.policy.os_image_hashes = vec![hash];
}

fn base64(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut text = String::new();
    for chunk in bytes.chunks(3) {
        let of = |at: usize| u32::from(chunk.get(at).copied().unwrap_or(0));
        let bits = of(0) << 16 | of(1) << 8 | of(2);
        for digit in 0..=chunk.len() {
            text.push(char::from(DIGITS[(bits >> (18 - 6 * digit) & 63) as usize]));
        }
        text.extend(std::iter::repeat_n('=', 3 - chunk.len()));
    }
    text
}

/// For an operator's terminal: short, and without control characters.
fn words(text: &str) {
    assert!(
        text.chars().count() <= WORDS_MAX,
        "expected few words, found {}: {text:.500}",
        text.chars().count()
    );
    assert!(
        !text.chars().any(char::is_control),
        "expected printable words, found {text:?}"
    );
}
