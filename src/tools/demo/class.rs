//! The class code: an 80-bit secret that the machines of one simulated cluster share. It is written as five proquints, which can be
//! read aloud (Daniel S. Wilkerson, "A Proposal for Proquints", arXiv:0901.4016).
//!
//! The code is never sent. HKDF-SHA256 derives values from it: the simulator's seed, which stays on each machine, the
//! chain's access key, which is in the path of every request, and public names. None reveals the code or another value.
//! The code has no `Debug` and is wiped on drop, and errors never quote it.

use dstack_simulator::SharedSecret;
use rand_core::{OsRng, RngCore};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::str::FromStr;

/// 80 bits: too many to search, few enough to read aloud.
const CODE_LEN: usize = 10;
const WORDS: usize = CODE_LEN / 2;
const WORD_LEN: usize = 5;
const CONSONANTS: &str = "bdfghjklmnprstvz";
const VOWELS: &str = "aiou";

const WORLD_LABEL: &str = "synod/class/v1/simulated world";
const DOOR_LABEL: &str = "synod/class/v1/door";

pub(crate) struct ClassCode(SharedSecret<CODE_LEN>);

/// The argument of `--class` and of the prompt's `join`.
pub(crate) enum Choice {
    New,
    Code(ClassCode),
    /// The cluster on this machine only.
    None,
}

impl FromStr for Choice {
    type Err = ClassFault;

    fn from_str(text: &str) -> Result<Self, ClassFault> {
        match synod_input::word(text).as_str() {
            "new" => Ok(Self::New),
            "none" => Ok(Self::None),
            code => code.parse().map(Self::Code),
        }
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ClassFault {
    #[error(
        "A class code has five words, such as lusab-babad-gutih-tugad-bisog, but this one has {found}. Copy the code as synod printed it."
    )]
    Words { found: usize },
    #[error(
        "Word {word} of the class code has {found} letters instead of five. Copy the code as synod printed it."
    )]
    Letters { word: usize, found: usize },
    #[error(
        "Letter {letter} of word {word} of the class code is {found:?}, but must be one of {expected}. Copy the code as synod printed it."
    )]
    Letter {
        word: usize,
        letter: usize,
        expected: &'static str,
        found: char,
    },
}

impl ClassCode {
    pub(crate) fn fresh() -> anyhow::Result<Self> {
        let mut bytes = [0; CODE_LEN];
        OsRng.try_fill_bytes(&mut bytes)?;
        Ok(Self(SharedSecret::new(bytes)))
    }

    /// For people: five words with `-` between them.
    pub(crate) fn words(&self) -> String {
        let (pairs, _) = self.0.expose().as_chunks::<2>();
        let words: Vec<String> = pairs
            .iter()
            .map(|pair| word(u16::from_be_bytes(*pair)))
            .collect();
        words.join("-")
    }

    /// The simulator's seed, from which every simulated key follows.
    pub(crate) fn world_seed(&self) -> [u8; 32] {
        *self.0.derive(WORLD_LABEL)
    }

    pub(crate) fn door_key(&self) -> [u8; 32] {
        *self.0.derive(DOOR_LABEL)
    }

    /// A public name for the class's directory.
    pub(crate) fn name(&self) -> String {
        hex::encode(&self.0.derive("synod/class/v1/name")[..8])
    }

    /// Shows that the node at this address knows the code. It is useless at any other address.
    pub(crate) fn proof(&self, address: SocketAddrV4) -> String {
        hex::encode(&self.0.derive(&format!("synod/class/v1/beacon/{address}"))[..16])
    }

    /// The multicast group of the class's nodes, in the organisation-local scope of RFC 2365. All classes have the same
    /// contract address, so in a shared group each would have to reject the others' frames one by one.
    pub(crate) fn group(&self) -> Ipv4Addr {
        let [a, b, ..] = *self.0.derive("synod/class/v1/group");
        Ipv4Addr::new(239, 192, a, b)
    }

    pub(crate) fn is(&self, other: &Self) -> bool {
        self.0.expose() == other.0.expose()
    }
}

impl FromStr for ClassCode {
    type Err = ClassFault;

    fn from_str(text: &str) -> Result<Self, ClassFault> {
        let words: Vec<&str> = text
            .split(|c: char| c == '-' || c.is_whitespace())
            .filter(|word| !word.is_empty())
            .collect();
        let found = words.len();
        let words: [&str; WORDS] = words.try_into().map_err(|_| ClassFault::Words { found })?;
        let mut bytes = [0; CODE_LEN];
        let (pairs, _) = bytes.as_chunks_mut::<2>();
        for (at, (pair, word)) in pairs.iter_mut().zip(words).enumerate() {
            *pair = number(at + 1, word)?.to_be_bytes();
        }
        Ok(Self(SharedSecret::new(bytes)))
    }
}

/// Consonants carry 4 bits and vowels 2, from the highest bit down: 4 + 2 + 4 + 2 + 4.
const PLACES: [(&str, u32); WORD_LEN] = [
    (CONSONANTS, 12),
    (VOWELS, 10),
    (CONSONANTS, 6),
    (VOWELS, 4),
    (CONSONANTS, 0),
];

fn word(number: u16) -> String {
    let letter = |(letters, shift): (&str, u32)| {
        // both alphabets are as long as a power of two: what is above stays out
        let index = usize::from(number >> shift) % letters.len();
        char::from(letters.as_bytes()[index])
    };
    PLACES.into_iter().map(letter).collect()
}

fn number(word: usize, text: &str) -> Result<u16, ClassFault> {
    let found = text.chars().count();
    if found != WORD_LEN {
        return Err(ClassFault::Letters { word, found });
    }
    let mut number = 0;
    for (at, (found, (expected, shift))) in text.chars().zip(PLACES).enumerate() {
        let lower = found.to_ascii_lowercase();
        let value = (0_u16..).zip(expected.chars()).find(|(_, l)| *l == lower);
        let Some((value, _)) = value else {
            return Err(ClassFault::Letter {
                word,
                letter: at + 1,
                expected,
                found,
            });
        };
        number |= value << shift;
    }
    Ok(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_match_the_proquint_proposal() {
        // IPv4 addresses and their proquints, from the paper
        let paper = [
            ([127, 0, 0, 1], "lusab babad"),
            ([63, 84, 220, 193], "gutih tugad"),
            ([140, 98, 193, 141], "mudof sakat"),
            ([64, 255, 6, 200], "haguz biram"),
            ([128, 30, 52, 45], "mabiv gibot"),
            ([147, 67, 119, 2], "natag lisaf"),
            ([212, 58, 253, 68], "tibup zujah"),
            ([216, 68, 232, 21], "todah vobij"),
            ([198, 81, 129, 136], "sinid makam"),
            ([12, 110, 110, 204], "budov kuras"),
        ];
        for ([a, b, c, d], words) in paper {
            let found = [
                word(u16::from_be_bytes([a, b])),
                word(u16::from_be_bytes([c, d])),
            ];
            assert_eq!(found.join(" "), words);
        }
    }

    #[test]
    fn every_number_round_trips_through_its_word() {
        for n in 0..=u16::MAX {
            assert_eq!(number(1, &word(n)), Ok(n));
        }
    }

    #[test]
    fn code_parses_in_any_case_and_with_spaces() {
        let code = ClassCode::fresh().expect("randomness");
        let words = code.words();
        assert_eq!(words.len(), 29);
        for text in [
            words.clone(),
            words.to_uppercase(),
            words.replace('-', " "),
            format!("  {} ", words.replace('-', "  - ")),
        ] {
            assert!(text.parse::<ClassCode>().is_ok_and(|again| again.is(&code)));
        }
        let other = ClassCode::fresh().expect("randomness");
        assert!(!other.is(&code), "80 bits do not come twice");
    }

    fn fault(text: &str) -> ClassFault {
        text.parse::<ClassCode>().map(drop).expect_err("no code")
    }

    #[test]
    fn invalid_code_is_rejected_with_the_expected_form() {
        let good = "lusab-babad-gutih-tugad-bisog";
        assert!(good.parse::<ClassCode>().is_ok());
        assert_eq!(fault(""), ClassFault::Words { found: 0 });
        assert_eq!(fault("lusab-babad"), ClassFault::Words { found: 2 });
        assert_eq!(
            fault(&format!("{good}-lusab")),
            ClassFault::Words { found: 6 }
        );
        assert_eq!(
            fault(&good.replace("gutih", "guti")),
            ClassFault::Letters { word: 3, found: 4 }
        );
        for (from, to, letter, expected, found) in [
            ("gutih", "eutih", 1, "bdfghjklmnprstvz", 'e'),
            ("gutih", "getih", 2, "aiou", 'e'),
            ("gutih", "gutiq", 5, "bdfghjklmnprstvz", 'q'),
            ("gutih", "gut\u{131}h", 4, "aiou", '\u{131}'),
        ] {
            let expected = ClassFault::Letter {
                word: 3,
                letter,
                expected,
                found,
            };
            assert_eq!(fault(&good.replace(from, to)), expected);
        }
        let text = fault("lusab-babad-gutih-tugad-bisoq").to_string();
        assert!(
            !text.contains("bisoq") && text.contains("Copy the code"),
            "{text}"
        );
    }

    #[test]
    fn derived_keys_are_stable_and_distinct() {
        let code: ClassCode = "lusab-babad-gutih-tugad-bisog".parse().expect("a code");
        assert_ne!(code.world_seed(), code.door_key());
        // python3: HKDF with salt "synod-shared-secret/v1" over 7f0000013f54dcc10723 and each label
        assert_eq!(
            hex::encode(code.world_seed()),
            "d9646966e1e76f04eb0d92261eb639b8a34521b4e4248cdd2c58375943d637a2"
        );
        assert_eq!(
            hex::encode(code.door_key()),
            "84cd5c53dbfe198f4fa8c96c960c44a6a3c3c964cc88b4930b92edaad52e5c49"
        );
    }
}
