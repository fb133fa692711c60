//! The rules of a counter, its quotas and its snapshot.

use super::*;
use CounterOutcome::{Conflict, NotFound, QuotaExceeded, Recovered};

const OK: CounterOutcome = CounterOutcome::Ok;
const LEVEL: FeatureLevel = FeatureLevel::V2;
const APP: Option<Address> = Some(Address([1; 20]));
const RECOVERED: Epoch = Epoch {
    cold_starts: 2,
    recovery_term: Term(7),
};

fn read() -> CounterRequest {
    CounterRequest::read(APP, "disk", Hash([0xff; 32]))
}

fn create(app: Option<Address>, name: &str) -> CounterRequest {
    CounterRequest {
        action: CounterAction::Create,
        ..CounterRequest::read(app, name, Hash([0xc0; 32]))
    }
}

/// `mark` fills the nonce, the digest and the note.
fn advance(expected: u64, mark: u8) -> CounterRequest {
    CounterRequest {
        action: CounterAction::Advance,
        nonce: Hash([mark; 32]),
        expected,
        digest: Hash([mark; 32]),
        note: vec![mark],
        ..read()
    }
}

fn changed(mut request: CounterRequest, change: fn(&mut CounterRequest)) -> CounterRequest {
    change(&mut request);
    request
}

impl NamedCounters {
    /// One counter with the value 1.
    fn advanced() -> Self {
        let mut counters = Self::default();
        assert_eq!(counters.run(create(APP, "disk")), (OK, 0));
        assert_eq!(counters.run(advance(0, 1)), (OK, 1));
        counters
    }

    fn encode(&self) -> Vec<u8> {
        postcard::to_stdvec(self).unwrap()
    }

    fn run(&mut self, request: CounterRequest) -> (CounterOutcome, u64) {
        let operation = self.execute(LEVEL, Epoch::default(), request, || true);
        (operation.outcome, operation.state.value)
    }

    #[track_caller]
    fn unchanged(&mut self, epoch: Epoch, request: CounterRequest) -> (CounterOutcome, u64) {
        let before = self.encode();
        let operation = self.execute(LEVEL, epoch, request.clone(), || true);
        assert!(operation.answers(&request) && self.encode() == before);
        (operation.outcome, operation.state.value)
    }
}

#[test]
fn a_counter_advances_only_from_its_current_value_and_digest() {
    let (mut counters, epoch) = (NamedCounters::default(), Epoch::default());
    assert_eq!(counters.unchanged(epoch, read()), (NotFound, 0));
    assert_eq!(counters.unchanged(epoch, advance(0, 1)), (NotFound, 0));
    let mut counters = NamedCounters::advanced();
    let expecting = |mark| CounterRequest {
        expected_digest: Some(Hash([mark; 32])),
        ..advance(1, 2)
    };
    for stale in [
        advance(0, 2),
        advance(2, 2),
        expecting(9),
        create(APP, "disk"),
    ] {
        assert_eq!(counters.unchanged(epoch, stale), (Conflict, 1));
    }
    assert_eq!(counters.run(expecting(1)), (OK, 2));
    assert_eq!(counters.unchanged(epoch, read()), (OK, 2));
    let state = counters.execute(LEVEL, epoch, read(), || true).state;
    assert_eq!((state.digest, state.note), (Hash([2; 32]), vec![2]));
}

#[test]
fn only_an_identical_retry_of_the_last_write_succeeds_again() {
    let (mut counters, epoch) = (NamedCounters::default(), Epoch::default());
    counters.run(create(APP, "disk"));
    assert_eq!(counters.unchanged(epoch, create(APP, "disk")), (OK, 0));
    counters.run(advance(0, 1));
    counters.run(read());
    assert_eq!(counters.unchanged(epoch, advance(0, 1)), (OK, 1));
    let changes: [fn(&mut CounterRequest); 4] = [
        |it| it.nonce = Hash([2; 32]),
        |it| it.digest = Hash([2; 32]),
        |it| it.note.clear(),
        |it| it.expected = 5,
    ];
    for change in changes {
        let other = changed(advance(0, 1), change);
        assert_eq!(counters.unchanged(epoch, other), (Conflict, 1));
    }
    counters.run(advance(1, 2));
    assert_eq!(counters.unchanged(epoch, advance(0, 1)), (Conflict, 2));
}

#[test]
fn a_write_cannot_hide_a_loss_that_it_does_not_accept() {
    let mut counters = NamedCounters::advanced();
    let accepting = |request, term, max_cold_starts| CounterRequest {
        accept_recovery: Some(Term(term)),
        max_cold_starts,
        ..request
    };
    let new = || create(APP, "new");
    for refused in [
        new(),
        accepting(new(), 6, None),
        accepting(new(), 7, Some(1)),
    ] {
        assert_eq!(counters.unchanged(RECOVERED, refused), (Recovered, 0));
    }
    let refused = accepting(advance(1, 2), 7, Some(1));
    assert_eq!(counters.unchanged(RECOVERED, refused), (Recovered, 1));
    for write in [new(), advance(1, 2)] {
        assert_eq!(
            counters
                .execute(LEVEL, RECOVERED, accepting(write, 7, Some(2)), || true)
                .outcome,
            OK
        );
    }
}

#[test]
fn after_a_recovery_an_advance_must_accept_that_recovery() {
    let mut counters = NamedCounters::advanced();
    let accepting = |term| CounterRequest {
        accept_recovery: Some(Term(term)),
        ..advance(1, 2)
    };
    for refused in [advance(1, 2), advance(5, 2), accepting(0), accepting(8)] {
        assert_eq!(counters.unchanged(RECOVERED, refused), (Recovered, 1));
    }
    // Neither a read nor a retry hides the recovery from later requests.
    assert_eq!(counters.unchanged(RECOVERED, read()), (OK, 1));
    assert_eq!(counters.unchanged(RECOVERED, advance(0, 1)), (OK, 1));
    let state = counters
        .execute(LEVEL, RECOVERED, accepting(7), || true)
        .state;
    assert_eq!(
        (state.value, state.cold_starts, state.recovery_term),
        (2, 2, Term(7))
    );
    let cold_start = Epoch {
        cold_starts: 3,
        ..RECOVERED
    };
    let state = counters
        .execute(LEVEL, cold_start, advance(2, 3), || true)
        .state;
    assert_eq!((state.value, state.cold_starts), (3, 3));
}

#[test]
fn the_largest_value_does_not_wrap() {
    let (mut counters, epoch) = (NamedCounters::default(), Epoch::default());
    counters.store(
        &read(),
        Counter::new(u64::MAX, epoch, &read(), Hash::default()),
    );
    let beyond = counters.unchanged(epoch, advance(u64::MAX, 1));
    assert_eq!(beyond, (Conflict, u64::MAX));
}

#[test]
fn namespaces_do_not_share_names() {
    let mut counters = NamedCounters::advanced();
    for app in [None, Some(Address([0; 20])), Some(Address([2; 20]))] {
        let theirs = CounterRequest {
            app,
            ..advance(1, 2)
        };
        assert_eq!(counters.run(theirs), (NotFound, 0));
        assert_eq!(counters.run(create(app, "disk")), (OK, 0));
    }
    assert_eq!(counters.run(read()), (OK, 1));
}

#[test]
fn quotas_stop_only_new_counters_of_their_own_namespace() {
    let (mut counters, epoch) = (NamedCounters::advanced(), Epoch::default());
    for number in 1..APP_COUNTERS_MAX {
        assert_eq!(counters.run(create(APP, &number.to_string())), (OK, 0));
    }
    assert_eq!(
        counters.unchanged(epoch, create(APP, "more")).0,
        QuotaExceeded
    );
    let app = |number: usize| {
        let mut id = [0; 20];
        id[..8].copy_from_slice(&(number as u64).to_be_bytes());
        Some(Address(id))
    };
    for number in 1..APPS_MAX {
        assert_eq!(counters.run(create(app(number), "a")), (OK, 0));
    }
    assert_eq!(
        counters.unchanged(epoch, create(app(0), "a")).0,
        QuotaExceeded
    );
    for number in 0..SHARED_COUNTERS_MAX {
        assert_eq!(counters.run(create(None, &number.to_string())), (OK, 0));
    }
    assert_eq!(counters.run(create(None, "more")).0, QuotaExceeded);
    assert_eq!(counters.run(create(app(1), "b")), (OK, 0));
    assert_eq!(counters.run(advance(1, 2)), (OK, 2));
    assert!(NamedCounters::restore(counters).is_ok());
}

#[test]
fn a_snapshot_keeps_its_state_and_recognises_retries() {
    let mut counters = NamedCounters::advanced();
    let (snapshot, before) = (counters.snapshot(), counters.encode());
    counters.run(advance(1, 2));
    assert_eq!(snapshot.encode(), before);
    let mut restored = NamedCounters::restore(postcard::from_bytes(&before).unwrap()).unwrap();
    assert_eq!(restored.run(advance(0, 1)), (OK, 1));
    restored.run(advance(1, 2));
    assert_eq!(restored.encode(), counters.encode());
    restored.len += 1;
    assert!(NamedCounters::restore(restored).is_err());
}

#[test]
fn invalid_requests_stay_out_of_the_log() {
    let is_valid = |request: CounterRequest| NamedCounters::validate(&request).is_ok();
    for name in ["a", "A-z_0.9~", "...", &"x".repeat(128)] {
        assert!(is_valid(create(None, name)), "{name}");
    }
    for name in ["", ".", "..", "a/b", "a b", "a%41", "é", &"x".repeat(129)] {
        assert!(!is_valid(create(None, name)), "{name}");
    }
    assert!(is_valid(changed(advance(0, 1), |it| it.note = vec![0; 256])));
    assert!(!is_valid(
        changed(advance(0, 1), |it| it.note = vec![0; 257])
    ));
    assert!(!is_valid(changed(read(), |it| it.note = vec![0])));
    assert!(!is_valid(changed(create(None, "a"), |it| it.expected = 1)));
}

#[test]
fn an_answer_fits_no_other_request() {
    let operation =
        NamedCounters::advanced().execute(LEVEL, Epoch::default(), advance(9, 2), || true);
    assert!(operation.answers(&advance(9, 2)));
    let changes: [fn(&mut CounterRequest); 10] = [
        |it| it.app = None,
        |it| it.name.push('2'),
        |it| it.action = CounterAction::Read,
        |it| it.nonce = Hash([3; 32]),
        |it| it.expected = 1,
        |it| it.expected_digest = Some(Hash::default()),
        |it| it.digest = Hash([3; 32]),
        |it| it.note.push(0),
        |it| it.accept_recovery = Some(Term(0)),
        |it| it.max_cold_starts = Some(0),
    ];
    for change in changes {
        let other = changed(advance(9, 2), change);
        assert!(!operation.answers(&other) && other.hash() != operation.request_hash);
    }
    let operation = Operation::Counter(operation);
    assert_eq!(Operation::decode(&operation.encode()), Ok(operation));
}

#[test]
fn markers_have_their_own_quota_from_level_3() {
    for (level, len) in [(LEVEL, 256), (FeatureLevel::V3, 512)] {
        let mut counters = NamedCounters::default();
        for number in 0..=APP_COUNTERS_MAX {
            for name in [number.to_string(), format!("~mac.{number}")] {
                counters.execute(level, Epoch::default(), create(APP, &name), || true);
            }
        }
        assert_eq!(NamedCounters::restore(counters).unwrap().len, len);
    }
}
