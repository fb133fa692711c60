//! What the outbox holds after a restart or a power failure, and when clients are notified.

use super::*;
use std::path::PathBuf;
use synod_ledger::Order;
use synod_wire::trade::Side;
use synod_wire::{Address, ClusterId, Incarnation, Offer, Terms, Token, Wh};

struct Scratch {
    dir: PathBuf,
    outbox: Outbox,
}

fn scratch(name: &str) -> Scratch {
    let dir = std::env::temp_dir().join(format!("synod-outbox-{}-{name}", std::process::id()));
    let _ = std::fs::remove_dir_all(&dir);
    let cluster = ClusterId::of(1, Address::ZERO);
    let disk = DataDir::open(&dir, cluster, Token(1)).expect("fresh");
    let outbox = Outbox::new(Arc::new(disk));
    Scratch { dir, outbox }
}

impl Scratch {
    /// What another process would find.
    fn found(&self) -> Vec<Intent> {
        self.outbox.read().expect("readable")
    }

    fn bytes(&self) -> Vec<u8> {
        std::fs::read(self.dir.join(OUTBOX)).expect("there")
    }
}

fn offer(sequence: u64) -> Offer {
    Offer {
        id: TradeId {
            proposer: Token(1),
            incarnation: Incarnation(1),
            sequence,
        },
        side: Side::Sell,
        with: Token(2),
        amount: Wh(sequence),
        expires_ms: 1,
        first: None,
        terms: Terms::default(),
    }
}

fn intent(sequence: u64) -> Intent {
    let offer = offer(sequence);
    Intent {
        order: Order {
            side: offer.side,
            with: offer.with,
            amount: offer.amount,
            terms: offer.terms,
        },
        offered: Some(offer),
        cancelled: false,
    }
}

fn intents(sequences: &[u64]) -> Vec<Intent> {
    sequences.iter().copied().map(intent).collect()
}

fn offered(sequence: u64) -> Notification {
    Notification::Offered {
        ticket: Some(sequence),
        offer: offer(sequence),
    }
}

#[test]
fn next_boot_reads_the_last_written_state() {
    let mut scratch = scratch("noted");
    assert!(scratch.found().is_empty());
    let lists: [&[u64]; 8] = [
        &[1],
        &[1, 2, 3],
        &[1, 3],
        &[3, 1, 4],
        &[],
        &[],
        &[5, 6],
        &[6, 7],
    ];
    for list in lists {
        scratch.outbox.note(&intents(list)).expect("room");
        assert_eq!(scratch.found(), intents(list));
        assert_eq!(scratch.outbox.signed_intents(), intents(list));
        assert_eq!(scratch.bytes().len(), FILE_LEN);
    }
    scratch.outbox.keep(&intents(&[8])).expect("room");
    assert_eq!(scratch.found(), intents(&[8]));
}

#[test]
fn outbox_of_an_earlier_version_is_readable() {
    let scratch = scratch("earlier");
    let text = serde_json::to_vec(&intents(&[1, 2])).expect("json");
    std::fs::write(scratch.dir.join(OUTBOX), text).expect("written");
    assert_eq!(scratch.found(), intents(&[1, 2]));
}

/// Any part of what was not synced may be missing.
#[test]
fn torn_line_truncates_the_outbox() {
    let mut scratch = scratch("torn");
    scratch.outbox.note(&intents(&[1])).expect("room");
    let end = |bytes: &[u8]| bytes.iter().position(|byte| *byte == 0).expect("zeros");
    let first = end(&scratch.bytes());
    scratch.outbox.note(&intents(&[1, 2])).expect("room");
    let second = end(&scratch.bytes());
    scratch.outbox.note(&intents(&[2])).expect("room");
    let whole = scratch.bytes();
    assert_eq!(parse(&whole).expect("whole"), intents(&[2]));
    for missing in first..second {
        let mut torn = whole.clone();
        torn.truncate(second + 64);
        torn[missing] = 0;
        assert_eq!(parse(&torn).expect("cut"), intents(&[1]), "byte {missing}");
    }
}

#[test]
fn a_bad_line_before_a_good_one_is_damage_unless_it_is_torn() {
    let mut scratch = scratch("middle");
    for list in [&[1][..], &[1, 2], &[]] {
        scratch.outbox.note(&intents(list)).expect("room");
    }
    let mut bytes = scratch.bytes();
    // A new file has an empty list, and a change that adds the requests.
    let mut ends = (1..).zip(&bytes).filter(|(_, it)| **it == b'\n');
    let (second, _) = ends.nth(1).expect("two lines");
    bytes[second] = 0;
    assert_eq!(parse(&bytes).expect("torn"), intents(&[1]));
    bytes[second] = b'{';
    std::fs::write(scratch.dir.join(OUTBOX), bytes).expect("written");
    scratch.outbox.set_aside_if_damaged().expect("renamed");
    assert!(scratch.found().is_empty() && scratch.dir.join(DAMAGED).exists());
}

#[test]
fn a_flipped_bit_never_changes_a_request() {
    let mut scratch = scratch("flipped");
    scratch.outbox.note(&intents(&[1])).expect("room");
    scratch.outbox.add(&intents(&[2])).expect("room");
    let mut whole = scratch.bytes();
    whole.retain(|byte| *byte != 0);
    for bit in 0..whole.len() * 8 {
        let mut damaged = whole.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        let found = parse(&damaged).unwrap_or_default();
        assert!(intents(&[1, 2]).starts_with(&found), "bit {bit}");
    }
}

#[test]
fn full_file_is_replaced_by_a_synced_new_one() {
    let mut scratch = scratch("full");
    let (mut files, mut end) = (0, usize::MAX);
    for sequence in 1.. {
        scratch.outbox.note(&intents(&[sequence])).expect("room");
        let now = scratch.outbox.file.as_ref().map_or(0, |(_, end)| *end);
        if now < end {
            files += 1;
            assert!(scratch.outbox.unsynced().is_none(), "it was synced whole");
            assert_eq!(scratch.found(), intents(&[sequence]));
        }
        end = now;
        assert!(end <= FILE_LEN);
        if files == 3 {
            break;
        }
    }
}

#[test]
fn removal_needs_no_sync() {
    let mut scratch = scratch("awaited");
    scratch.outbox.note(&[]).expect("room");
    assert!(scratch.outbox.unsynced().is_none());
    scratch.outbox.note(&intents(&[1])).expect("room");
    let lines = scratch.outbox.unsynced().expect("a wish");
    // noted while the disk works: the next turn has it
    scratch.outbox.note(&intents(&[1, 2])).expect("room");
    let done = scratch.outbox.synced(lines.upto, lines.sync());
    done.expect("synced");
    let lines = scratch.outbox.unsynced().expect("another wish");
    let done = scratch.outbox.synced(lines.upto, lines.sync());
    done.expect("synced");
    scratch.outbox.note(&intents(&[2])).expect("room");
    scratch.outbox.note(&[]).expect("room");
    assert!(scratch.outbox.unsynced().is_none());
}

#[test]
fn offer_is_confirmed_once_synced_or_decided() {
    let mut scratch = scratch("told");
    scratch.outbox.note(&[]).expect("room");
    let first = scratch.outbox.hold(offered(9));
    assert_eq!(first, Some(offered(9)), "nothing is on its way to the disk");
    scratch.outbox.note(&intents(&[1])).expect("room");
    assert!(!scratch.outbox.is_awaited());
    assert_eq!(scratch.outbox.hold(offered(1)), None);
    assert!(scratch.outbox.is_awaited());
    let lines = scratch.outbox.unsynced().expect("a wish");
    for sequence in [2, 3] {
        let list: Vec<u64> = (1..=sequence).collect();
        scratch.outbox.note(&intents(&list)).expect("room");
        assert_eq!(scratch.outbox.hold(offered(sequence)), None);
    }
    let again = Notification::AskedBefore {
        ticket: 4,
        offer: offer(3),
    };
    assert_eq!(scratch.outbox.hold(again.clone()), None);
    let heard = Notification::Heard(offer(5));
    assert_eq!(scratch.outbox.hold(heard.clone()), Some(heard));
    assert_eq!(scratch.outbox.next_notification(), None);
    let done = scratch.outbox.synced(lines.upto, lines.sync());
    done.expect("synced");
    assert_eq!(scratch.outbox.next_notification(), Some(offered(1)));
    assert_eq!(
        scratch.outbox.next_notification(),
        None,
        "2 was noted later"
    );
    let ended = scratch.outbox.decided(&offer(3).id);
    assert_eq!(ended, [offered(3), again]);
    let lines = scratch.outbox.unsynced().expect("wishes");
    let done = scratch.outbox.synced(lines.upto, lines.sync());
    done.expect("synced");
    assert_eq!(scratch.outbox.next_notification(), Some(offered(2)));
    assert_eq!(scratch.outbox.next_notification(), None);
    // what the log ends before the disk was asked is waited for no more
    scratch.outbox.note(&intents(&[4])).expect("room");
    assert_eq!(scratch.outbox.hold(offered(4)), None);
    assert_eq!(scratch.outbox.decided(&offer(4).id), [offered(4)]);
    assert!(!scratch.outbox.is_awaited());
}

#[test]
fn file_is_rewritten_after_a_failed_sync_before_any_confirmation() {
    let mut scratch = scratch("failed");
    let fails = || -> io::Result<()> { Err(io::ErrorKind::StorageFull.into()) };
    scratch.outbox.note(&[]).expect("room");
    scratch.outbox.note(&intents(&[1])).expect("room");
    assert_eq!(scratch.outbox.hold(offered(1)), None);
    let lines = scratch.outbox.unsynced().expect("a wish");
    let failed = scratch.outbox.synced(lines.upto, fails());
    assert!(failed.expect_err("it is told").is_full());
    let again = scratch.outbox.synced(lines.upto, Ok(()));
    again.expect("it proves nothing");
    assert_eq!(scratch.outbox.next_notification(), None);
    let signed_intents = scratch.outbox.signed_intents().to_vec();
    scratch.outbox.keep(&signed_intents).expect("room");
    assert_eq!(scratch.outbox.next_notification(), Some(offered(1)));
    // of the old file, which counts no more
    let late = scratch.outbox.synced(lines.upto, fails());
    late.expect("the new file has it");
    assert_eq!(scratch.found(), intents(&[1]));
}

#[test]
fn late_sync_error_counts_even_after_a_later_successful_sync() {
    let mut scratch = scratch("late");
    scratch.outbox.note(&[]).expect("room");
    scratch.outbox.note(&intents(&[1])).expect("room");
    let first = scratch.outbox.unsynced().expect("a wish").upto;
    scratch.outbox.note(&intents(&[1, 2])).expect("room");
    let second = scratch.outbox.unsynced().expect("another wish").upto;
    let done = scratch.outbox.synced(second, Ok(()));
    done.expect("synced");
    let failed = scratch
        .outbox
        .synced(first, Err(io::ErrorKind::StorageFull.into()));
    assert!(failed.is_err(), "the system names an error once");
    assert_eq!(scratch.outbox.hold(offered(2)), None);
}

/// The same order under the same name: what is told of it has to be true after a restart.
#[test]
fn retry_after_a_failed_write_waits_for_the_disk() {
    let mut scratch = scratch("asked-again");
    std::fs::remove_dir_all(&scratch.dir).expect("there");
    assert!(scratch.outbox.note(&intents(&[1])).is_err());
    let again = Notification::AskedBefore {
        ticket: 1,
        offer: offer(1),
    };
    assert_eq!(scratch.outbox.hold(again.clone()), None);
    assert_eq!(scratch.outbox.next_notification(), None);
    std::fs::create_dir(&scratch.dir).expect("room");
    scratch.outbox.keep(&intents(&[1])).expect("room");
    assert_eq!(scratch.outbox.next_notification(), Some(again));
}

#[test]
fn deltas_survive_a_restart_in_both_forms_and_across_new_files() {
    let mut scratch = scratch("deltas");
    let mut rich = intent(1);
    let offer = rich.offered.as_mut().expect("offered");
    offer.first = Some((Incarnation(4), 9));
    offer.terms = Terms {
        price: Some("4.20".parse().expect("a price")),
        note: "for May".parse().expect("a note"),
        name: Some(synod_wire::terms::OrderKey::of("key")),
    };
    (rich.order.terms, rich.cancelled) = (offer.terms, true);
    let never_offered = Intent {
        offered: None,
        ..intent(2)
    };
    scratch.outbox.note(&[never_offered]).expect("room");
    scratch.outbox.add(&[intent(3)]).expect("room");
    let bytes = scratch.bytes();
    let second = bytes.split(|byte| *byte == b'\n').nth(1).expect("a line");
    serde_json::from_slice::<(Vec<usize>, Vec<Intent>)>(second).expect("the released form");

    scratch.outbox.add(&[rich]).expect("room");
    scratch.outbox.remove(&[self::offer(3).id]).expect("room");
    assert_eq!(scratch.found(), [never_offered, rich]);
    scratch.outbox.rewrite().expect("room");
    assert_eq!(scratch.found(), [never_offered, rich]);
    scratch.outbox.note(&[rich]).expect("room");

    let hundred = |round: u64| {
        (round * 100..(round + 1) * 100)
            .map(intent)
            .collect::<Vec<_>>()
    };
    let ids = |round: u64| {
        (round * 100..(round + 1) * 100)
            .map(|n| self::offer(n).id)
            .collect::<Vec<_>>()
    };
    let since = scratch.outbox.since;
    for round in 1..=160 {
        scratch.outbox.add(&hundred(round)).expect("room");
        if round > 10 {
            scratch.outbox.remove(&ids(round - 10)).expect("room");
        }
        assert!(scratch.outbox.signed_intents().len() < 1_500);
    }
    assert!(scratch.outbox.since > since, "the file was replaced");
    let open: Vec<_> = (151..=160).flat_map(hundred).collect();
    assert!(scratch.found().ends_with(&open));
    scratch.outbox.drop_decided().expect("room");
    assert_eq!(scratch.found()[1..], open);
    for round in 151..=160 {
        scratch.outbox.remove(&ids(round)).expect("room");
    }
    assert_eq!(scratch.found(), [rich]);
}
