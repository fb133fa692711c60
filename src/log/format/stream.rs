//! Postcard over a stream. The decoder also hashes its input. Memory is bounded by a buffer and the largest single value.

use super::sha256::StreamHasher;
use postcard::{de_flavors, ser_flavors};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::cell::OnceCell;
use std::io::{self, Read, Write};
use synod_wire::Hash;

const BUFFER_LEN: usize = 128 << 10;
/// A sequence that claims more elements gets no memory in advance.
const SIZE_HINT_MAX: usize = 2 << 20;

/// Writes values to a snapshot.
pub struct Encoder<'a> {
    output: &'a mut dyn Write,
    buffer: Vec<u8>,
    /// Postcard's error type cannot carry it.
    error: Option<io::Error>,
}

impl<'a> Encoder<'a> {
    pub(crate) fn new(output: &'a mut dyn Write) -> Self {
        Self {
            output,
            buffer: Vec::with_capacity(BUFFER_LEN),
            error: None,
        }
    }

    /// Appends a value.
    pub fn put(&mut self, value: &impl Serialize) -> io::Result<()> {
        let encoded = postcard::serialize_with_flavor(value, Sink(self));
        encoded.map_err(|why| self.error.take().unwrap_or_else(|| io::Error::other(why)))
    }

    /// Writes the buffered bytes.
    pub(crate) fn finish(mut self) -> io::Result<()> {
        self.drain()?;
        self.output.flush()
    }

    fn drain(&mut self) -> io::Result<()> {
        self.output.write_all(&self.buffer)?;
        self.buffer.clear();
        Ok(())
    }

    #[inline]
    fn drain_if_full(&mut self) -> postcard::Result<()> {
        if self.buffer.len() >= BUFFER_LEN
            && let Err(why) = self.drain()
        {
            self.error = Some(why);
            return Err(postcard::Error::SerializeBufferFull);
        }
        Ok(())
    }
}

struct Sink<'e, 'a>(&'e mut Encoder<'a>);

impl ser_flavors::Flavor for Sink<'_, '_> {
    type Output = ();

    #[inline]
    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.0.buffer.push(byte);
        self.0.drain_if_full()
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        bytes.chunks(BUFFER_LEN).try_for_each(|part| {
            self.0.buffer.extend_from_slice(part);
            self.0.drain_if_full()
        })
    }

    fn finalize(self) -> postcard::Result<()> {
        Ok(())
    }
}

/// Reads values from a snapshot.
pub struct Decoder<'a> {
    input: &'a mut dyn Read,
    buffer: Vec<u8>,
    /// The first byte in `buffer` that has not been decoded.
    at: usize,
    /// Hashes the bytes that were read into `buffer`, because the host can change a file between two reads.
    digest: StreamHasher,
    len: u64,
    error: Option<io::Error>,
}

/// What a [`Decoder`] knows once it has reached the end of its input.
pub(crate) struct End {
    pub len: u64,
    pub hash: Hash,
    /// The number of bytes after the last decoded value.
    pub trailing: u64,
}

impl<'a> Decoder<'a> {
    pub(crate) fn new(input: &'a mut dyn Read) -> Self {
        Self {
            input,
            buffer: Vec::new(),
            at: 0,
            digest: StreamHasher::new(),
            len: 0,
            error: None,
        }
    }

    /// Decodes the next value.
    pub fn take<T: DeserializeOwned>(&mut self) -> Result<T, String> {
        let borrowed = OnceCell::new();
        let source = Source {
            decoder: self,
            free: &borrowed,
        };
        let value = T::deserialize(&mut postcard::Deserializer::from_flavor(source));
        // Dropping a long list recursively would overflow the stack.
        let mut next = borrowed.into_inner();
        while let Some(node) = next {
            next = node.next.into_inner();
        }
        value.map_err(|why| why.to_string())
    }

    /// Reads and hashes the rest of the input.
    pub(crate) fn finish(mut self) -> io::Result<End> {
        let decoded = self.len - (self.buffer.len() - self.at) as u64;
        self.buffer.clear();
        while self.read_more() {
            self.buffer.clear();
        }
        match self.error {
            Some(why) => Err(why),
            None => Ok(End {
                len: self.len,
                hash: self.digest.finish(),
                trailing: self.len - decoded,
            }),
        }
    }

    /// Appends to the buffer. Returns `false` at the end of the input and after an error.
    fn read_more(&mut self) -> bool {
        if self.error.is_some() {
            return false;
        }
        let start = self.buffer.len();
        self.buffer.reserve(BUFFER_LEN);
        let mut part = Read::take(&mut *self.input, BUFFER_LEN as u64);
        self.error = part.read_to_end(&mut self.buffer).err();
        let new = &self.buffer[start..];
        self.digest.update(new);
        self.len += new.len() as u64;
        !new.is_empty()
    }

    /// The buffer grows only as bytes arrive, so a false length prefix allocates no more than the input holds.
    #[cold]
    fn fill(&mut self, len: usize) -> postcard::Result<()> {
        self.buffer.drain(..self.at);
        self.at = 0;
        while self.buffer.len() < len {
            if !self.read_more() {
                return Err(postcard::Error::DeserializeUnexpectedEnd);
            }
        }
        Ok(())
    }

    #[inline]
    fn bytes(&mut self, len: usize) -> postcard::Result<&[u8]> {
        if self.buffer.len() - self.at < len {
            self.fill(len)?;
        }
        self.at += len;
        Ok(&self.buffer[self.at - len..self.at])
    }
}

/// A list of the byte strings that a `Deserialize` implementation has borrowed. They must outlive the whole value.
struct Borrowed {
    bytes: Box<[u8]>,
    next: OnceCell<Box<Borrowed>>,
}

struct Source<'de, 'a> {
    decoder: &'de mut Decoder<'a>,
    /// The end of the list.
    free: &'de OnceCell<Box<Borrowed>>,
}

impl<'de> de_flavors::Flavor<'de> for Source<'de, '_> {
    type Remainder = ();
    type Source = ();

    #[inline]
    fn pop(&mut self) -> postcard::Result<u8> {
        Ok(self.decoder.bytes(1)?[0])
    }

    fn size_hint(&self) -> Option<usize> {
        Some(SIZE_HINT_MAX)
    }

    fn try_take_n(&mut self, len: usize) -> postcard::Result<&'de [u8]> {
        let (bytes, next) = (self.decoder.bytes(len)?.into(), OnceCell::new());
        let node = self.free.get_or_init(|| Box::new(Borrowed { bytes, next }));
        self.free = &node.next;
        Ok(&node.bytes)
    }

    fn try_take_n_temp<'t>(&'t mut self, len: usize) -> postcard::Result<&'t [u8]>
    where
        'de: 't,
    {
        self.decoder.bytes(len)
    }

    fn finalize(self) -> postcard::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::entry::Entry;
    use crate::format::extend;
    use sha2::Digest as _;

    type Sample = (u64, String, Vec<Entry>, Vec<u8>);

    /// A string and a sequence that exceed the buffer, and many values that borrow their bytes. It is long enough for
    /// the decoder to hash it on a second thread.
    fn sample() -> Sample {
        let entries = (0..50_000).map(|time_ms| Entry::new(time_ms, &[200, 1]));
        let (text, bytes) = ("x".repeat(3 << 19), vec![7; BUFFER_LEN + 1]);
        (u64::MAX, text, entries.collect(), bytes)
    }

    #[test]
    fn a_stream_has_the_bytes_and_the_hash_of_the_plain_encoding() {
        let (sample, mut written) = (sample(), Vec::new());
        let mut encoder = Encoder::new(&mut written);
        encoder.put(&sample).unwrap();
        assert!(encoder.buffer.capacity() <= 2 * BUFFER_LEN);
        encoder.finish().unwrap();
        assert!(written == extend(Vec::new(), &sample));
        let hash = Hash(sha2::Sha256::digest(&written).into());

        let mut input = &written[..];
        let mut decoder = Decoder::new(&mut input);
        assert!(decoder.take::<Sample>().unwrap() == sample);
        let end = decoder.finish().unwrap();
        assert_eq!(
            (end.len, end.hash, end.trailing),
            (written.len() as u64, hash, 0)
        );
    }

    #[test]
    fn a_false_length_prefix_allocates_no_more_than_the_input() {
        let bytes = extend(Vec::new(), &(u64::MAX / 2, "short"));
        let mut input = &bytes[..];
        let mut decoder = Decoder::new(&mut input);
        assert!(decoder.take::<String>().is_err());
        assert!(decoder.buffer.capacity() <= 2 * BUFFER_LEN);
        assert!(Decoder::new(&mut &bytes[..]).take::<Vec<u64>>().is_err());
    }

    #[test]
    fn the_error_of_the_output_is_reported() {
        let mut space = [0; 10];
        let mut output = &mut space[..];
        let written = Encoder::new(&mut output).put(&"x".repeat(BUFFER_LEN));
        assert_eq!(written.unwrap_err().kind(), io::ErrorKind::WriteZero);
    }
}
