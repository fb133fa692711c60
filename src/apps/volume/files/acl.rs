//! POSIX access control lists, in the form of their extended attributes (`linux/posix_acl_xattr.h`).

use super::Errno;
use bytes::Bytes;

const HEADER: [u8; 4] = 2u32.to_le_bytes();
const OWNER: u8 = 0x01;
const OWNING_GROUP: u8 = 0x04;
const MASK: u8 = 0x10;
const OTHERS: u8 = 0x20;
/// The positions of the low bytes of an entry's tag and permissions. The user or group follows.
const TAG: usize = 0;
const PERMISSIONS: usize = 2;

pub(super) struct Acl {
    entries: Vec<[u8; 8]>,
    /// The entries that the mode mirrors, each with its shift in the mode.
    classes: [(usize, u16); 3],
}

impl Acl {
    pub(super) fn parse(value: &[u8]) -> Result<Self, Errno> {
        let body = value.strip_prefix(&HEADER).ok_or(Errno::Invalid)?;
        let (entries, []) = body.as_chunks::<8>() else {
            return Err(Errno::Invalid);
        };
        let find = |tag| entries.iter().position(|it| it[TAG] == tag);
        let group = find(MASK).or(find(OWNING_GROUP));
        let (Some(owner), Some(group), Some(others)) = (find(OWNER), group, find(OTHERS)) else {
            return Err(Errno::Invalid);
        };
        Ok(Self {
            entries: entries.to_vec(),
            classes: [(owner, 6), (group, 3), (others, 0)],
        })
    }

    /// The nine permission bits that correspond to it.
    pub(super) fn mode(&self) -> u16 {
        let bits =
            |(at, shift): (usize, u16)| u16::from(self.entries[at][PERMISSIONS] & 7) << shift;
        self.classes.into_iter().map(bits).sum()
    }

    pub(super) fn set_mode(&mut self, mode: u16) {
        for (at, shift) in self.classes {
            self.entries[at][PERMISSIONS] = ((mode >> shift) & 7) as u8;
        }
    }

    /// `None` if the mode says as much.
    pub(super) fn extended(&self) -> Option<Bytes> {
        let is_extended = self.entries.len() > self.classes.len();
        is_extended.then(|| [&HEADER, self.entries.as_flattened()].concat().into())
    }
}
