//! The limits of signed reads while they are applied. The process tests check their proofs.

use super::*;
use synod_log::{Control, Entry, FeatureLevel, Outcome, Payload, Proposal, State};
use synod_proof::ReadRequest;
use synod_wire::{BlockRef, ClusterId, Hash, Token, Wh};

const OVERHEAD: u64 = 128;

fn request(key: &str, end: &str) -> ReadRequest {
    ReadRequest::new(key, end, Hash([1; 32]))
}

/// Applies the reads as one entry. Returns each result's size, or `None` if it was deferred.
fn sizes(kv: &Kv, reads: &[ReadRequest]) -> Vec<Result<Option<u64>, Error>> {
    let genesis = Control::Genesis {
        cluster: ClusterId(Hash([1; 32])),
        block: BlockRef::default(),
        members: vec![Token(1)],
        initial_credit: Wh(0),
        snapshot_after_bytes: 1 << 20,
    };
    let mut state = State::default().with::<Kv>();
    for (index, proposal) in [(1, genesis.into()), (2, Proposal::raise(FeatureLevel::V3))] {
        state
            .apply(index, &proposal.stamp::<Kv>(0).unwrap())
            .unwrap();
    }
    *state.get_mut::<Kv>() = kv.clone();
    let commands = Vec::from_iter(
        reads
            .iter()
            .map(|it| Command::SignedRead(Box::new(SignedRange::new(it)))),
    );
    assert_eq!(Kv::level(&commands[0]), FeatureLevel::V3);
    let body = postcard::to_extend(&commands, vec![Kv::TAG]).unwrap();
    let Ok((Outcome::Applied(responses), _)) =
        state.apply(3, &Payload::Normal(Entry::new(0, &body)))
    else {
        panic!("the entry was not applied");
    };
    assert_eq!(state.get::<Kv>().revision(), kv.revision());
    let size = |response| match response {
        Response::SignedRead { result_bytes, .. } => Some(result_bytes),
        Response::ReadDeferred => None,
        other => panic!("{other:?}"),
    };
    responses
        .of::<Kv>()
        .into_iter()
        .map(|it| it.map(size))
        .collect()
}

#[test]
fn a_large_read_is_cut_and_defers_only_the_large_reads_after_it() {
    let kv = Kv::numbered(5, &"v".repeat(1 << 20));
    let (all, mut names) = (request("0", "1"), request("0", "1"));
    names.keys_only = true;
    let expected = [
        Some(3 * (OVERHEAD + 5 + (1 << 20))),
        None,
        Some(5 * (OVERHEAD + 5)),
    ];
    assert_eq!(sizes(&kv, &[all.clone(), all, names]), expected.map(Ok));
}

#[test]
fn deleted_keys_count_as_work_alike_on_a_restored_replica() {
    let mut kv = Kv::numbered(5_000, "v");
    kv.ok(Command::Delete(delete(span("0", "04999"))));
    let (reads, last) = (vec![request("0", "1"); 3], Some(OVERHEAD + 6));
    for expected in [[last, last, None], [last; 3]] {
        assert_eq!(sizes(&kv, &reads), expected.map(Ok));
        assert_eq!(
            sizes(&Kv::decode(&kv.encode()).unwrap(), &reads),
            expected.map(Ok)
        );
        let _ = kv.run(Command::Compact {
            revision: kv.revision(),
        });
        while kv.is_sweeping() {
            kv.ok(Command::Sweep);
        }
    }
}

#[test]
fn a_read_needs_a_readable_revision_and_no_space() {
    let mut kv = Kv::of("a=1 a=22 a=333");
    kv.ok(Command::Compact { revision: 3 });
    kv.ok(Command::SetAlarm { active: true });
    let reads = [0, 2, 3, 5, u64::MAX].map(|revision| {
        let mut read = request("a", "");
        read.revision = revision;
        read
    });
    let future = Err(Error::FutureRevision);
    let expected = [
        Ok(Some(OVERHEAD + 4)),
        Err(Error::Compacted),
        Ok(Some(OVERHEAD + 3)),
        future,
        future,
    ];
    assert_eq!(sizes(&kv, &reads), expected);
}
