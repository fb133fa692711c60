//! The backup file: a plain header, then chunks that are encrypted with ChaCha20-Poly1305 in the STREAM construction.
//!
//! ```text
//! header   "SYNODBAK" version(1) level(1) cluster(32) log id(32) index(8) time in ms(8) salt(32) tag(16)
//! salt     random(32) with a key of guest API v0, or else "KEYEPOC" key epoch(9) random(16)
//! chunk    last(1) length(3) ciphertext tag(16)
//! ```
//! Version 2 differs only in its meaning: the backup was saved without a quorum, so it may be stale. Releases that
//! would not show this mark refuse the version.
//!
//! Numbers are big-endian. The file's key is HKDF-SHA256 of the secret and the header up to its tag. The nonce of a
//! chunk is its number, counted from 1, and its first four bytes. The header's tag seals an empty text with a nonce of 0.

use chacha20poly1305::{AeadInOut, ChaCha20Poly1305, KeyInit, Nonce, Tag};
use hkdf::Hkdf;
use rand_core::{OsRng, RngCore};
use sha2::Sha256;
use std::io::{self, Read, Write};
use synod_agent::KeyEpoch;
use synod_wire::{ClusterId, Hash};
use zeroize::Zeroizing;

const MAGIC: [u8; 8] = *b"SYNODBAK";
const VERSION: u8 = 1;
const STALE_VERSION: u8 = 2;
/// The key epoch is inside the salt, so that `synod snapshot` of release 0.2.0 still saves and uploads such a file.
const EPOCH_MARKER: &[u8] = b"KEYEPOC";
const TAG_LEN: usize = 16;
const CHUNK_LEN_MAX: usize = 64 << 10;

/// What a backup holds. Only a node can check that it is authentic.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Header {
    /// The cluster's feature level.
    pub level: u8,
    /// The cluster that it was saved from.
    pub cluster: ClusterId,
    /// The hash of the log's first entry.
    pub log_id: Hash,
    /// The last entry that it includes.
    pub index: u64,
    /// Unix time by the clock of the node that saved it.
    pub time_ms: u64,
    version: u8,
    salt: [u8; 32],
    tag: [u8; TAG_LEN],
}

impl Header {
    /// [`Encryptor::new`] adds the salt and the tag.
    pub fn new(level: u8, cluster: ClusterId, log_id: Hash, index: u64, time_ms: u64) -> Self {
        Self {
            level,
            cluster,
            log_id,
            index,
            time_ms,
            version: VERSION,
            salt: [0; 32],
            tag: [0; TAG_LEN],
        }
    }

    /// Marks a backup that no quorum has confirmed.
    pub fn mark_stale(&mut self) {
        self.version = STALE_VERSION;
    }

    /// Whether it may lack writes that were acknowledged before it was saved.
    pub fn may_be_stale(&self) -> bool {
        self.version == STALE_VERSION
    }

    /// Reads the start of a file. Bad content is reported as `InvalidData`.
    pub fn read(input: &mut dyn Read) -> io::Result<Self> {
        if array(input)? != MAGIC {
            return Err(invalid("the file is not a Synod backup"));
        }
        let [version, level] = array(input)?;
        if ![VERSION, STALE_VERSION].contains(&version) {
            return Err(invalid(format!(
                "the backup has format version {version}, but this program reads only up to version {STALE_VERSION}"
            )));
        }
        Ok(Self {
            level,
            cluster: ClusterId(Hash(array(input)?)),
            log_id: Hash(array(input)?),
            index: u64::from_be_bytes(array(input)?),
            time_ms: u64::from_be_bytes(array(input)?),
            version,
            salt: array(input)?,
            tag: array(input)?,
        })
    }

    /// The epoch of the key that encrypts the file.
    pub fn key_epoch(&self) -> KeyEpoch {
        let named = self
            .salt
            .strip_prefix(EPOCH_MARKER)
            .and_then(<[u8]>::first_chunk);
        named
            .and_then(|bytes| KeyEpoch::from_bytes(*bytes))
            .unwrap_or(KeyEpoch::V0)
    }

    /// The header as it is stored. It identifies the file, because the file's key depends on it.
    pub fn to_bytes(&self) -> Vec<u8> {
        [&self.fields()[..], &self.tag].concat()
    }

    fn fields(&self) -> Vec<u8> {
        let parts: [&[u8]; 7] = [
            &MAGIC,
            &[self.version, self.level],
            &self.cluster.0.0,
            &self.log_id.0,
            &self.index.to_be_bytes(),
            &self.time_ms.to_be_bytes(),
            &self.salt,
        ];
        parts.concat()
    }
}

/// The secret of all backups of one cluster in one key epoch.
pub struct Key {
    secret: Zeroizing<[u8; 32]>,
    epoch: KeyEpoch,
}

impl Key {
    /// Wraps the secret of one key epoch.
    pub fn new(secret: &[u8; 32], epoch: KeyEpoch) -> Self {
        Self {
            secret: Zeroizing::new(*secret),
            epoch,
        }
    }

    fn cipher(&self, header: &Header) -> Cipher {
        let mut key = Zeroizing::new([0; 32]);
        Hkdf::<Sha256>::new(None, self.secret.as_ref())
            .expand(&header.fields(), key.as_mut())
            .expect("32 bytes are one hash");
        let aead = ChaCha20Poly1305::new_from_slice(key.as_ref()).expect("the key has 32 bytes");
        Cipher { aead, number: 0 }
    }
}

/// The cipher of one file, and the number of its next chunk.
struct Cipher {
    aead: ChaCha20Poly1305,
    number: u64,
}

impl Cipher {
    fn next_nonce(&mut self, prefix: [u8; 4]) -> Nonce {
        let mut nonce = Nonce::default();
        nonce[..8].copy_from_slice(&self.number.to_be_bytes());
        nonce[8..].copy_from_slice(&prefix);
        self.number += 1;
        nonce
    }

    fn seal(&mut self, prefix: [u8; 4], text: &mut [u8]) -> [u8; TAG_LEN] {
        let nonce = self.next_nonce(prefix);
        let tag = self.aead.encrypt_inout_detached(&nonce, &[], text.into());
        tag.expect("a chunk is shorter than 256 GiB").into()
    }

    fn open(&mut self, prefix: [u8; 4], text: &mut [u8], tag: [u8; TAG_LEN]) -> bool {
        let (nonce, tag) = (self.next_nonce(prefix), Tag::from(tag));
        let opened = (self.aead).decrypt_inout_detached(&nonce, &[], text.into(), &tag);
        opened.is_ok()
    }
}

/// Writes a backup file. Without [`Self::finish`], readers report the file as truncated.
pub struct Encryptor<W> {
    cipher: Cipher,
    text: Vec<u8>,
    output: W,
}

impl<W: Write> Encryptor<W> {
    /// Writes the header, with a new salt.
    pub fn new(key: &Key, mut header: Header, mut output: W) -> io::Result<Self> {
        let salted = OsRng.try_fill_bytes(&mut header.salt);
        salted.map_err(|why| io::Error::other(why.to_string()))?;
        if key.epoch != KeyEpoch::V0 {
            let named = [EPOCH_MARKER, &key.epoch.to_bytes()].concat();
            header.salt[..named.len()].copy_from_slice(&named);
        }
        let mut cipher = key.cipher(&header);
        header.tag = cipher.seal([0; 4], &mut []);
        output.write_all(&header.to_bytes())?;
        Ok(Self {
            cipher,
            text: Vec::with_capacity(CHUNK_LEN_MAX),
            output,
        })
    }

    /// Writes the last chunk, and returns the output.
    pub fn finish(mut self) -> io::Result<W> {
        self.write_chunk(true).map(|()| self.output)
    }

    fn write_chunk(&mut self, is_last: bool) -> io::Result<()> {
        let [.., high, middle, low] = self.text.len().to_be_bytes();
        let prefix = [is_last.into(), high, middle, low];
        let tag = self.cipher.seal(prefix, &mut self.text);
        let chunk = [&prefix[..], &self.text, &tag].concat();
        self.text.clear();
        self.output.write_all(&chunk)
    }
}

impl<W: Write> Write for Encryptor<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.text.len() == CHUNK_LEN_MAX {
            self.write_chunk(false)?;
        }
        let len = bytes.len().min(CHUNK_LEN_MAX - self.text.len());
        self.text.extend_from_slice(&bytes[..len]);
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads the chunks after a header. It returns only authenticated bytes, and ends only after the last chunk.
pub struct Decryptor<R> {
    cipher: Cipher,
    input: R,
    text: io::Cursor<Vec<u8>>,
    is_last: bool,
    /// The first error, which every later read repeats.
    failed: Option<(io::ErrorKind, String)>,
}

impl<R: Read> Decryptor<R> {
    /// Fails unless the header is authentic.
    pub fn new(key: &Key, header: &Header, input: R) -> io::Result<Self> {
        let mut cipher = key.cipher(header);
        if !cipher.open([0; 4], &mut [], header.tag) {
            return Err(invalid(match key.epoch {
                KeyEpoch::V0 => {
                    "this node's key does not open the backup. It has a key of guest API v0, which a key rotation \
                     replaces for good, so restore it under the KMS root of its time. If there was no rotation, its \
                     header was changed or another app saved it"
                }
                _ => {
                    "the backup's header was changed, or the backup was saved by another app or under another KMS"
                }
            }));
        }
        Ok(Self {
            cipher,
            input,
            text: io::Cursor::default(),
            is_last: false,
            failed: None,
        })
    }

    fn next_chunk(&mut self) -> io::Result<()> {
        let (number, mut chunk) = (self.cipher.number, Chunk::read(&mut self.input)?);
        if !self.cipher.open(chunk.prefix, &mut chunk.text, chunk.tag) {
            return Err(invalid(format!(
                "chunk {number} of the backup was changed or damaged"
            )));
        }
        (self.is_last, self.text) = (chunk.is_last(), io::Cursor::new(chunk.text));
        Ok(())
    }
}

impl<R: Read> Read for Decryptor<R> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        loop {
            if let Some((kind, why)) = &self.failed {
                return Err(io::Error::new(*kind, why.clone()));
            }
            let len = self.text.read(bytes)?;
            if len > 0 || self.is_last || bytes.is_empty() {
                return Ok(len);
            }
            let next = self.next_chunk();
            self.failed = next.err().map(|why| (why.kind(), why.to_string()));
        }
    }
}

struct Chunk {
    prefix: [u8; 4],
    text: Vec<u8>,
    tag: [u8; TAG_LEN],
}

impl Chunk {
    fn read(input: &mut dyn Read) -> io::Result<Self> {
        let prefix @ [last, high, middle, low] = array(input)?;
        let len = u32::from_be_bytes([0, high, middle, low]) as usize;
        if last > 1 || len > CHUNK_LEN_MAX {
            return Err(invalid("the backup is damaged"));
        }
        let mut text = vec![0; len];
        fill(input, &mut text)?;
        let tag = array(input)?;
        if last == 1 && input.read(&mut [0])? > 0 {
            return Err(invalid(
                "the backup has bytes after its end, or its checksum is cut short",
            ));
        }
        Ok(Self { prefix, text, tag })
    }

    fn is_last(&self) -> bool {
        self.prefix[0] == 1
    }
}

/// Reads a whole file and returns its header. It needs no key, so it detects truncation but not changed bytes.
pub fn check_framing(input: &mut dyn Read) -> io::Result<Header> {
    let header = Header::read(input)?;
    while !Chunk::read(input)?.is_last() {}
    Ok(header)
}

fn fill(input: &mut dyn Read, bytes: &mut [u8]) -> io::Result<()> {
    input.read_exact(bytes).map_err(|why| match why.kind() {
        io::ErrorKind::UnexpectedEof => invalid("the backup is truncated"),
        _ => why,
    })
}

fn array<const N: usize>(input: &mut dyn Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    fill(input, &mut bytes).map(|()| bytes)
}

fn invalid(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const EPOCH: KeyEpoch = KeyEpoch::V1 { root: 1, app: 2 };
    const HEADER_LEN: usize = 138;
    const FULL_CHUNK: usize = 4 + CHUNK_LEN_MAX + TAG_LEN;

    fn encrypt(text: &[u8]) -> Vec<u8> {
        let header = Header::new(2, ClusterId(Hash([1; 32])), Hash([2; 32]), 77, 1_000);
        let mut file = Encryptor::new(&Key::new(&[7; 32], EPOCH), header, Vec::new()).unwrap();
        file.write_all(text).unwrap();
        file.finish().unwrap()
    }

    fn decrypt(secret: u8, mut file: &[u8]) -> io::Result<Vec<u8>> {
        let (header, mut text) = (Header::read(&mut file)?, Vec::new());
        let mut input = Decryptor::new(&Key::new(&[secret; 32], EPOCH), &header, file)?;
        let read = input.read_to_end(&mut text);
        assert_eq!(input.read(&mut [0]).is_err(), read.is_err());
        read.map(|_| text)
    }

    fn is_refused(file: &[u8]) -> bool {
        decrypt(7, file).is_err_and(|why| why.kind() == io::ErrorKind::InvalidData)
    }

    #[test]
    fn a_file_round_trips_only_under_its_key_and_shows_no_plain_text() {
        for len in [0, 1, CHUNK_LEN_MAX, CHUNK_LEN_MAX + 1] {
            let text: Vec<u8> = b"secret!".iter().copied().cycle().take(len).collect();
            let file = encrypt(&text);
            assert_eq!(decrypt(7, &file).unwrap(), text);
            assert!(decrypt(8, &file).is_err());
            assert!(!file.windows(7).any(|window| window == b"secret!"));
            assert_ne!(file[HEADER_LEN..], encrypt(&text)[HEADER_LEN..]);
            let header = check_framing(&mut &file[..]).unwrap();
            assert_eq!(
                (header.level, header.index, header.key_epoch()),
                (2, 77, EPOCH)
            );
            assert_eq!(header.to_bytes(), file[..HEADER_LEN]);
        }
    }

    #[test]
    fn every_changed_byte_and_every_cut_is_refused() {
        let file = encrypt(b"a short state");
        for at in 0..file.len() {
            let mut changed = file.clone();
            changed[at] ^= 1;
            assert!(is_refused(&changed), "byte {at}");
            assert!(is_refused(&file[..at]), "cut at {at}");
            assert!(check_framing(&mut &file[..at]).is_err(), "cut at {at}");
        }
        assert!(is_refused(&[&file[..], &[0]].concat()));
    }

    #[test]
    fn the_stale_mark_cannot_be_removed_or_added() {
        let mut header = Header::new(3, ClusterId(Hash([1; 32])), Hash([2; 32]), 77, 1_000);
        header.mark_stale();
        let file = Encryptor::new(&Key::new(&[7; 32], EPOCH), header, Vec::new()).unwrap();
        for (mut file, is_stale) in [(file.finish().unwrap(), true), (encrypt(b""), false)] {
            let is_marked = |mut file: &[u8]| Header::read(&mut file).unwrap().may_be_stale();
            assert!(is_marked(&file) == is_stale && !is_refused(&file));
            file[MAGIC.len()] ^= VERSION ^ STALE_VERSION;
            assert!(is_marked(&file) != is_stale && is_refused(&file));
        }
    }

    #[test]
    fn chunks_cannot_be_dropped_repeated_reordered_or_spliced() {
        let text = vec![0; 2 * CHUNK_LEN_MAX + 1];
        let (file, other) = (encrypt(&text), encrypt(&text));
        let (header, chunks) = file.split_at(HEADER_LEN);
        let [one, two, last] = chunks.chunks(FULL_CHUNK).collect::<Vec<_>>()[..] else {
            panic!("expected three chunks");
        };
        let as_last = [&[1], &two[1..]].concat();
        let cases: [&[&[u8]]; 7] = [
            &[header, one, two],
            &[header, one, &as_last],
            &[header, one, last],
            &[header, one, one, two, last],
            &[header, two, one, last],
            &[header, &other[HEADER_LEN..][..FULL_CHUNK], two, last],
            &[&other[..HEADER_LEN], chunks],
        ];
        for (number, parts) in cases.iter().enumerate() {
            assert!(is_refused(&parts.concat()), "case {number}");
        }
        assert!(!is_refused(&[header, one, two, last].concat()));
    }
}
