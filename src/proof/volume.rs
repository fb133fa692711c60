//! The messages with which an application stores objects beside one of its named counters. Such a counter and its
//! objects are a volume. Only the counter is signed, so the application must authenticate the objects itself.

use crate::operation::{CounterAction, CounterRequest};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use synod_wire::{Hash, Term, Token};

// These limits decide answers, so changing one needs a new feature level.
/// The longest name of an object.
pub const NAME_LEN_MAX: usize = 64;
/// The puts of one commit, and likewise its ranges, and the names of one get.
pub const OBJECTS_MAX: usize = 1_024;
/// The values of one commit, and likewise of one answer to a get.
pub const VALUES_BYTES_MAX: usize = 3 << 19;
/// The largest share of a quota that one volume can have.
pub const VOLUME_BYTES_MAX: u64 = 4 << 30;
/// The objects in one page of a listing.
pub const PAGE_LEN_MAX: usize = 16_384;
/// Every request and every answer fits in this.
pub const BODY_BYTES_MAX: usize = 2 << 20;

/// A write to a counter, and the changes that take effect if and only if it succeeds.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit {
    /// An application's create or advance.
    pub request: CounterRequest,
    /// Ranges of names. They are deleted before the puts.
    pub deletes: Vec<Range<Bytes>>,
    /// Names and values.
    pub puts: Vec<(Bytes, Bytes)>,
    /// The part of the quota to set aside. `None` keeps the reservation.
    pub reserve_bytes: Option<u64>,
    /// The application has had to refuse a write for lack of space.
    pub is_full: bool,
    /// `None` removes an earlier one.
    pub summary: Option<Summary>,
}

impl Commit {
    /// Checks the limits.
    pub fn check(&self) -> Result<(), &'static str> {
        self.request.check()?;
        check_puts(&self.puts)?;
        // The range that holds one name ends with that name and a zero byte.
        let is_range = |it: &Range<Bytes>| it.start.len().max(it.end.len()) <= NAME_LEN_MAX + 1;
        if self.request.app.is_none() || self.request.action == CounterAction::Read {
            Err("only an application's create or advance can change objects")
        } else if self.deletes.len() > OBJECTS_MAX {
            Err("a commit has at most 1,024 ranges")
        } else if !self.deletes.iter().all(is_range) {
            Err("an object's name has 1 to 64 bytes")
        } else if self
            .summary
            .as_ref()
            .is_some_and(|it| *it != it.shortened())
        {
            Err("a summary names at most 8 standbys, and a name has at most 64 bytes")
        } else {
            Ok(())
        }
    }
}

/// Objects that are stored ahead of the commit that needs them, from feature level 5 on. The counter does not change.
///
/// The commit's request then continues with the list of their names, and takes effect only if all of them exist.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stage {
    /// The counter's name.
    pub volume: String,
    /// Nothing is stored unless the counter has this value and digest.
    pub last: (u64, Hash),
    /// Names and values.
    pub puts: Vec<(Bytes, Bytes)>,
}

impl Stage {
    /// Checks the limits.
    pub fn check(&self) -> Result<(), &'static str> {
        CounterRequest::read(None, &self.volume, Hash::ZERO).check()?;
        check_puts(&self.puts)
    }
}

/// Checks the limits of a list of names.
pub fn check_names<'a>(
    mut names: impl ExactSizeIterator<Item = &'a Bytes>,
) -> Result<(), &'static str> {
    if names.len() > OBJECTS_MAX {
        Err("a request names at most 1,024 objects")
    } else if !names.all(|it| (1..=NAME_LEN_MAX).contains(&it.len())) {
        Err("an object's name has 1 to 64 bytes")
    } else {
        Ok(())
    }
}

fn check_puts(puts: &[(Bytes, Bytes)]) -> Result<(), &'static str> {
    check_names(puts.iter().map(|(name, _)| name))?;
    match puts.iter().map(|(_, value)| value.len()).sum::<usize>() > VALUES_BYTES_MAX {
        true => Err("the values of a request have at most 1.5 MiB"),
        false => Ok(()),
    }
}

/// What an application tells the operators about a volume. Nothing checks that it is true.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// The copy that writes.
    pub holder: String,
    /// The copies that wait to take over.
    pub standbys: Vec<String>,
    /// The size of the files.
    pub size_bytes: u64,
    /// In Unix seconds.
    pub last_snapshot_s: Option<u64>,
}

impl Summary {
    const STANDBYS_MAX: usize = 8;
    const TEXT_LEN_MAX: usize = 64;

    /// Cuts the texts and the list to their limits.
    #[must_use]
    pub fn shortened(&self) -> Self {
        let cut = |text: &String| {
            let fits = |(at, c): &(usize, char)| at + c.len_utf8() <= Self::TEXT_LEN_MAX;
            String::from_iter(text.char_indices().take_while(fits).map(|(_, c)| c))
        };
        let standbys = self.standbys.iter().take(Self::STANDBYS_MAX);
        Self {
            holder: cut(&self.holder),
            standbys: standbys.map(cut).collect(),
            ..*self
        }
    }
}

/// A volume's share of the quota after a commit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Room {
    /// The commit was refused because its objects did not fit.
    pub is_full: bool,
    /// Objects up to this size are never refused.
    pub reserved_bytes: u64,
    /// What the reservation could be raised to.
    pub available_bytes: u64,
}

/// The answer to a [`Commit`], in JSON.
#[derive(Serialize, Deserialize)]
pub struct Committed<P> {
    /// A [`crate::ProvenOperation`]. The other fields are not signed.
    pub proof: P,
    /// See [`Room`].
    pub room: Room,
    /// The leader, if that is another node. It would answer sooner.
    pub leader: Option<Token>,
}

/// Asks for the names and sizes of objects, in order. An answer of [`PAGE_LEN_MAX`] pairs may not be the last.
#[derive(Serialize, Deserialize)]
pub struct List {
    /// The counter's name.
    pub volume: String,
    /// The last name of the previous page, or nothing.
    pub after: Bytes,
}

/// Asks for objects. The answer has an optional value for each of the first names, and at least for one.
#[derive(Serialize, Deserialize)]
pub struct Get {
    /// The counter's name.
    pub volume: String,
    /// At most [`OBJECTS_MAX`].
    pub names: Vec<Bytes>,
}

/// What a node knows about the anchor, in JSON.
#[derive(Serialize, Deserialize)]
pub struct Anchor {
    /// The entries of this node's log that a mined anchor covers.
    pub size: u64,
    /// The log's id.
    #[serde(with = "crate::json::one")]
    pub log_id: Hash,
    /// The term of its last recovery, or 0.
    pub recovery_term: Term,
    /// The number of its cold starts.
    pub cold_starts: u64,
}
