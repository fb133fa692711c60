//! Answers that are correctly signed, and wrong in one respect each.

use super::*;
use synod_attest::Policy;
use synod_proof::{
    Checkpoint, CounterState, EntryLeaf, Inclusion, Signature, SignedCheckpoint, operation_leaf,
};
use synod_wire::{Address, Hash, Incarnation, SessionKey, Token};

const CONTRACT: Address = Address([1; 20]);
const APP: Option<Address> = Some(Address([2; 20]));

fn config() -> Config {
    Config::new(Vec::new(), 1, CONTRACT, Policy::default())
}

fn request() -> CounterRequest {
    CounterRequest::read(APP, "state", Hash([3; 32]))
}

fn operation(request: &CounterRequest) -> CounterOperation {
    CounterOperation {
        app: request.app,
        action: request.action,
        nonce: request.nonce,
        outcome: CounterOutcome::Ok,
        state: CounterState::default(),
        request_hash: request.hash(),
        name: request.name.clone(),
    }
}

/// A log of one entry, signed by the first `signers` of `voters` nodes.
fn signed(operation: CounterOperation, signers: usize, voters: u8) -> ProvenOperation {
    let key = |token: Token| SessionKey::from_bytes(&[token.0 as u8; 32]).unwrap();
    let voter = |token| Voter {
        token,
        incarnation: Incarnation(1),
        session: key(token).public(),
    };
    let voters: Vec<_> = (1..=u64::from(voters)).map(Token).map(voter).collect();
    let operation = Operation::Counter(operation);
    let entry = EntryLeaf {
        index: 1,
        time_ms: 0,
        operations: 1,
        entry_hash: Hash::ZERO,
        operations_root: operation_leaf(&Hash::ZERO, &operation.encode()),
    };
    let checkpoint = Checkpoint {
        cluster: ClusterId::of(1, CONTRACT),
        log_id: Hash([4; 32]),
        size: 1,
        root: entry.hash(),
        voters_hash: Voter::hash(&voters),
        cold_starts: 0,
        recoveries: 0,
        recovery_term: Term(0),
        time_ms: 0,
    };
    let sign = |voter: &Voter| Signature::new(&checkpoint, voter.token, &key(voter.token));
    ProvenOperation {
        operation,
        inclusion: Inclusion {
            salt: Hash::ZERO,
            position: 1,
            operations: 1,
            operation_path: Vec::new(),
            index: 1,
            time_ms: 0,
            entry_hash: Hash::ZERO,
            entry_path: Vec::new(),
        },
        signed: SignedCheckpoint {
            checkpoint,
            signatures: voters[..signers].iter().map(sign).collect(),
            voters,
        },
    }
}

fn is_untrusted(answer: &ProvenOperation, config: &Config) -> bool {
    matches!(verify(answer, &request(), config), Err(Error::Untrusted(_)))
}

#[test]
fn an_answer_to_another_request_is_rejected() {
    assert!(!is_untrusted(
        &signed(operation(&request()), 2, 3),
        &config()
    ));
    let changes: [fn(&mut CounterRequest); 6] = [
        |other| other.nonce = Hash([9; 32]),
        |other| other.app = None,
        |other| other.app = Some(Address([9; 20])),
        |other| other.name.push('2'),
        |other| other.action = CounterAction::Create,
        |other| other.digest = Hash([9; 32]),
    ];
    for change in changes {
        let mut other = request();
        change(&mut other);
        assert!(is_untrusted(&signed(operation(&other), 2, 3), &config()));
    }
}

#[test]
fn an_answer_from_another_cluster_or_log_is_rejected() {
    let answer = signed(operation(&request()), 2, 3);
    let changes: [fn(&mut Config); 3] = [
        |other| other.chain_id = 2,
        |other| other.contract = Address([9; 20]),
        |other| other.log_id = Some(Hash([9; 32])),
    ];
    for change in changes {
        let mut other = config();
        other.log_id = Some(answer.signed.checkpoint.log_id);
        assert!(!is_untrusted(&answer, &other));
        change(&mut other);
        assert!(is_untrusted(&answer, &other));
    }
}

#[test]
fn an_answer_needs_inclusion_a_majority_and_the_minimum_of_signers() {
    let mut edited = signed(operation(&request()), 2, 3);
    let mut lie = operation(&request());
    lie.state.value = 7;
    edited.operation = Operation::Counter(lie);
    assert!(is_untrusted(&edited, &config()));

    let mut edited = signed(operation(&request()), 2, 3);
    edited.signed.checkpoint.recovery_term = Term(1);
    assert!(is_untrusted(&edited, &config()));
    assert!(is_untrusted(
        &signed(operation(&request()), 2, 5),
        &config()
    ));

    let (alone, mut lenient) = (signed(operation(&request()), 1, 1), config());
    assert!(is_untrusted(&alone, &lenient));
    lenient.min_signers = 1;
    assert!(!is_untrusted(&alone, &lenient));
}

/// Judges a read at `index`. The pairs are the recovery term and the cold starts, of the counter and of the cluster.
fn read(
    trust: &mut Trust,
    index: u64,
    stored: Option<(u64, u64)>,
    now: (u64, u64),
) -> Result<Option<Counter>, Error> {
    let mut found = operation(&request());
    match stored {
        Some((term, cold_starts)) => {
            (found.state.recovery_term, found.state.cold_starts) = (Term(term), cold_starts);
        }
        None => found.outcome = CounterOutcome::NotFound,
    }
    let mut answer = signed(found.clone(), 2, 3);
    let checkpoint = &mut answer.signed.checkpoint;
    (checkpoint.recovery_term, checkpoint.cold_starts) = (Term(now.0), now.1);
    (checkpoint.size, answer.inclusion.index) = (index, index);
    let judged = trust.judge(&answer, &found)?;
    trust.record(&answer);
    Ok(judged)
}

fn interruption(result: Result<Option<Counter>, Error>) -> Interruption {
    match result {
        Err(Error::Interrupted(found)) => *found,
        other => panic!("expected an interruption, found {other:?}"),
    }
}

#[test]
fn a_recovery_since_the_last_write_is_refused_until_it_is_accepted() {
    let mut trust = Trust::new(&config());
    let lost = interruption(read(&mut trust, 1, None, (5, 0)));
    assert!(lost.is_recovery && lost.counter.is_none());
    let found = interruption(read(&mut trust, 2, Some((0, 0)), (5, 0)));
    assert!(found.is_recovery && found.counter.is_some());

    trust.accept(found.history);
    assert!(read(&mut trust, 3, Some((0, 0)), (5, 0)).is_ok());
    assert!(read(&mut trust, 4, None, (5, 0)).unwrap().is_none());
    assert!(interruption(read(&mut trust, 5, Some((5, 0)), (6, 0))).is_recovery);
}

#[test]
fn a_write_after_a_recovery_satisfies_a_new_client_but_not_one_that_ran_across_it() {
    let (mut old, mut new) = (Trust::new(&config()), Trust::new(&config()));
    read(&mut old, 1, Some((0, 0)), (0, 0)).unwrap();
    assert!(interruption(read(&mut old, 2, Some((5, 0)), (5, 0))).is_recovery);
    read(&mut new, 2, Some((5, 0)), (5, 0)).unwrap();
    // That counter says nothing about the others.
    assert!(interruption(read(&mut new, 3, None, (5, 0))).is_recovery);
    let older = read(&mut new, 4, Some((0, 0)), (0, 0));
    assert!(matches!(older, Err(Error::Untrusted(_))));
}

fn accepting_cold_starts() -> Trust {
    let mut config = config();
    config.max_cold_starts = None;
    Trust::new(&config)
}

#[test]
fn cold_starts_are_refused_unless_they_are_accepted() {
    let by_default = read(&mut Trust::new(&config()), 1, Some((0, 0)), (0, 1));
    assert!(!interruption(by_default).is_recovery);
    assert!(read(&mut accepting_cold_starts(), 1, Some((0, 1)), (0, 2)).is_ok());

    let mut strict = config();
    strict.max_cold_starts = Some(1);
    let mut trust = Trust::new(&strict);
    assert!(read(&mut trust, 1, None, (0, 1)).is_ok());
    let found = interruption(read(&mut trust, 2, Some((0, 1)), (0, 2)));
    assert!(!found.is_recovery);
    trust.accept(found.history);
    assert!(read(&mut trust, 3, Some((0, 1)), (0, 2)).is_ok());

    let mut restarted = Trust::new(&strict);
    let counter = read(&mut restarted, 4, Some((0, 2)), (0, 2)).unwrap();
    let mut write = request();
    restarted.add_conditions(&mut write, counter.as_ref());
    assert_eq!(
        (write.max_cold_starts, write.accept_recovery),
        (Some(2), None)
    );
}

#[test]
fn a_log_that_has_become_shorter_is_a_fork() {
    let mut trust = accepting_cold_starts();
    read(&mut trust, 10, Some((0, 0)), (0, 0)).unwrap();
    let shorter = read(&mut trust, 10, Some((0, 0)), (0, 1));
    assert!(matches!(shorter, Err(Error::Forked(_))));
    assert!(read(&mut trust, 11, Some((0, 0)), (0, 1)).is_ok());
}
