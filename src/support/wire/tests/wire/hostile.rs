//! Malformed input is refused without a panic. Half of the 100,000 datagrams are random. The others are real frames
//! that were truncated, extended or altered.

use crate::support::{ALICE, BOB, Pair, cluster, group, key, member_list, one_of_each};
use synod_wire::hello::{Expected, Hello};
use synod_wire::message::Kind;
use synod_wire::{Hash, Message};

/// A deterministic random number generator (xorshift64*).
struct TestRng(u64);

impl TestRng {
    fn next(&mut self) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_f491_4f6c_dd1d)
    }

    fn below(&mut self, end: usize) -> usize {
        usize::try_from(self.next() % end.max(1) as u64).unwrap()
    }

    fn bytes(&mut self, len: usize) -> Vec<u8> {
        (0..len).map(|_| self.next().to_be_bytes()[0]).collect()
    }

    fn mangle(&mut self, mut bytes: Vec<u8>) -> Vec<u8> {
        match self.below(4) {
            0 => bytes.truncate(self.below(bytes.len())),
            1 => {
                let len = self.below(40);
                let more = self.bytes(len);
                bytes.extend(more);
            }
            2 => {
                let (from, to) = (self.below(bytes.len()), self.below(bytes.len()));
                let len = bytes.len();
                bytes.copy_within(from..(from + 8).min(len), to.min(len - 8));
            }
            _ => {
                let at = self.below(bytes.len());
                bytes[at] ^= u8::try_from(1 + self.below(255)).unwrap();
            }
        }
        bytes
    }
}

#[test]
fn random_and_mutated_datagrams_are_refused() {
    let mut rng = TestRng(0x5eed);
    let alice = group().of(ALICE, &key(ALICE).public());
    let honest: Vec<_> = one_of_each()
        .iter()
        .map(|message| Pair::new().say(message))
        .flat_map(|frame| [alice.encrypt(&frame), frame])
        .collect();
    let mut pair = Pair::new();
    for round in 0..100_000 {
        let bytes = if round % 2 == 0 {
            let len = rng.below(1_300);
            let mut noise = rng.bytes(len);
            if round % 4 == 0 && len > 8 {
                noise[..8].copy_from_slice(&[
                    b'S',
                    b'Y',
                    b'N',
                    b'D',
                    1,
                    (round / 4 % 2) as u8,
                    1 + (round % 15) as u8,
                    0,
                ]);
            }
            noise
        } else {
            let whole = honest[rng.below(honest.len())].clone();
            let mangled = rng.mangle(whole.clone());
            if mangled == whole {
                continue;
            }
            mangled
        };
        assert!(pair.open(&bytes).is_err(), "round {round}");
        assert!(pair.decrypt(&bytes).is_err(), "round {round}");
    }
}

#[test]
fn hostile_bodies_and_hellos_never_panic() {
    let mut rng = TestRng(0x0dd5);
    let expected = Expected {
        cluster: cluster(),
        log_id: None,
        token: None,
        me: BOB,
        spki: Hash::ZERO,
        exporter: [0; 32],
    };
    let bodies: Vec<_> = one_of_each().iter().map(Message::encode).collect();
    for round in 0..50_000 {
        let kind = Kind::ALL[rng.below(Kind::ALL.len())];
        let body = bodies[rng.below(bodies.len())].clone();
        let body = if body.len() > 8 {
            rng.mangle(body)
        } else {
            body
        };
        if let Ok(message) = Message::decode(kind, &body) {
            assert_eq!(message.encode(), body, "round {round}");
        }
        let len = rng.below(300);
        let noise = rng.bytes(len);
        assert!(Hello::open(&noise, &expected, &member_list()).is_err());
    }
    assert_eq!(key(ALICE).public().0.len(), 33);
}
