//! Replaces a list of addresses in `:authority` with its first address, before hyper reads it.
//!
//! gRPC's C library and some of etcd's Go clients send their whole target there. etcd ignores it, but hyper resets the
//! stream. Anything that this file does not understand passes unchanged, and hyper still validates every frame.
//!
//! No HPACK state is needed. The new value is never longer than the old one, so hyper's dynamic table keeps every entry
//! that the client's has, at the same index (RFC 7541, sections 2.3.3 and 4.4).

use axum::body::Bytes;
use axum::http::uri::Authority;
use httlib_huffman::DecoderSpeed;
use std::borrow::Cow;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// RFC 9113, sections 3.4, 4.1 and 6.2.
const PREFACE_LEN: usize = 24;
const HEAD_LEN: usize = 9;
const PAYLOAD_LEN_MAX: usize = 16 << 10;
const HEADERS: u8 = 1;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
/// A block starts with at most two table size updates and five pseudo-headers.
const LEADING_FIELDS_MAX: usize = 7;
/// The longest string whose length HPACK writes in one byte.
const SHORT_STRING_LEN_MAX: usize = 126;

/// The server's side of an HTTP/2 connection.
pub(super) struct SingleAuthority<S> {
    stream: S,
    /// Bytes that pass unread before the next frame.
    skip_len: usize,
    /// The incomplete head of a frame, or an incomplete HEADERS frame.
    held: Vec<u8>,
    output: Bytes,
}

impl<S> SingleAuthority<S> {
    pub(super) fn new(stream: S) -> Self {
        Self {
            stream,
            skip_len: PREFACE_LEN,
            held: Vec::new(),
            output: Bytes::new(),
        }
    }

    /// `None` unless the input can pass as it is.
    fn skip_len_after(&self, mut input: &[u8]) -> Option<usize> {
        let mut skip_len = self.skip_len;
        while input.len() > skip_len {
            input = &input[skip_len..];
            let hold_len;
            (hold_len, skip_len) = lengths(input);
            if !self.held.is_empty() || rewrite(input.split_off(..hold_len)?).is_some() {
                return None;
            }
        }
        Some(skip_len - input.len())
    }

    fn filter(&mut self, mut input: &[u8]) -> Vec<u8> {
        let mut output = Vec::with_capacity(self.held.len() + input.len());
        while !input.is_empty() {
            let (skipped, rest) = input.split_at(self.skip_len.min(input.len()));
            self.skip_len -= skipped.len();
            output.extend_from_slice(skipped);
            let missing_len = lengths(&self.held).0 - self.held.len();
            let (taken, rest) = rest.split_at(missing_len.min(rest.len()));
            self.held.extend_from_slice(taken);
            input = rest;
            let (hold_len, skip_len) = lengths(&self.held);
            if self.held.len() == hold_len {
                output.extend_from_slice(rewrite(&self.held).as_ref().unwrap_or(&self.held));
                self.held.clear();
                self.skip_len = skip_len;
            }
        }
        output
    }
}

/// How much to hold of the frame that starts with these bytes, and how much of it to skip after that.
fn lengths(start: &[u8]) -> (usize, usize) {
    let Some(&[a, b, c, kind, ..]) = start.first_chunk::<HEAD_LEN>() else {
        return (HEAD_LEN, 0);
    };
    match u32::from_be_bytes([0, a, b, c]) as usize {
        len @ ..=PAYLOAD_LEN_MAX if kind == HEADERS => (HEAD_LEN + len, 0),
        len => (HEAD_LEN, len),
    }
}

/// `None` if the HEADERS frame stays as it is.
fn rewrite(frame: &[u8]) -> Option<Vec<u8>> {
    let (&[_, _, _, _, flags, ..], mut block) = frame.split_first_chunk::<HEAD_LEN>()?;
    let mut padding: &[u8] = &[];
    if flags & PADDED != 0 {
        let len = usize::from(*block.split_off_first()?);
        (block, padding) = block.split_at(block.len().checked_sub(len)?);
    }
    if flags & PRIORITY != 0 {
        block = block.get(5..)?;
    }
    skip_to_authority(&mut block)?;
    let before = &frame[..frame.len() - padding.len() - block.len()];
    let value = decode(string(&mut block)?)?;
    if value.is_empty() || Authority::try_from(&*value).is_ok() {
        return None;
    }
    let address = first_address(str::from_utf8(&value).ok()?);
    let len = [u8::try_from(address.len()).ok()?];
    let mut frame = [before, &len, address.as_bytes(), block, padding].concat();
    let payload_len = u32::try_from(frame.len() - HEAD_LEN).ok()?;
    frame[..3].copy_from_slice(&payload_len.to_be_bytes()[1..]);
    Some(frame)
}

/// Advances to the value of a literal `:authority` (RFC 7541, section 6).
fn skip_to_authority(block: &mut &[u8]) -> Option<()> {
    for _ in 0..LEADING_FIELDS_MAX {
        let (mask, is_literal) = match block.first()? {
            0x80.. => (0x7f, false),
            0x40.. => (0x3f, true),
            0x20.. => (0x1f, false),
            _ => (0x0f, true),
        };
        let is_authority = match integer(block, mask)? {
            _ if !is_literal => continue,
            0 => *decode(string(block)?)? == *b":authority",
            name_index => name_index == 1,
        };
        if is_authority {
            return Some(());
        }
        string(block)?;
    }
    None
}

/// RFC 7541, section 5.1.
fn integer(block: &mut &[u8], mask: u8) -> Option<usize> {
    let mut value = usize::from(block.split_off_first()? & mask);
    if value < mask.into() {
        return Some(value);
    }
    for shift in [0, 7, 14] {
        let byte = block.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

/// Whether the next string has Huffman's code, and its bytes.
fn string<'a>(block: &mut &'a [u8]) -> Option<(bool, &'a [u8])> {
    let is_huffman = block.first()? & 0x80 != 0;
    let len = integer(block, 0x7f)?;
    Some((is_huffman, block.split_off(..len)?))
}

fn decode((is_huffman, bytes): (bool, &[u8])) -> Option<Cow<'_, [u8]>> {
    if !is_huffman {
        return Some(bytes.into());
    }
    let mut text = Vec::new();
    httlib_huffman::decode(bytes, &mut text, DecoderSpeed::OneBit).ok()?;
    Some(text.into())
}

/// Reads `a:1,b:2`, which may be percent-encoded, and `#initially=[http://a:1;http://b:2]`. Any other text becomes a name
/// that no host has, so it never passes the check against DNS rebinding.
fn first_address(list: &str) -> String {
    let inner = list
        .strip_prefix("#initially=[")
        .and_then(|it| it.strip_suffix(']'));
    let escapes = [("%2C", ","), ("%3A", ":"), ("%5B", "["), ("%5D", "]")];
    let list = escapes
        .iter()
        .fold(inner.unwrap_or(list).to_owned(), |list, (from, to)| {
            list.replace(from, to)
        });
    let first = list.split([',', ';']).next().unwrap_or_default();
    let first = first.split_once("://").map_or(first, |(_, rest)| rest);
    let is_valid = first.len() <= SHORT_STRING_LEN_MAX && Authority::try_from(first).is_ok();
    if is_valid { first } else { "-" }.to_owned()
}

impl<S: AsyncRead + Unpin> AsyncRead for SingleAuthority<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        while self.output.is_empty() {
            ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
            let input = &buffer.filled()[start..];
            // This includes the end of the stream.
            if let Some(skip_len) = self.skip_len_after(input) {
                self.skip_len = skip_len;
                return Poll::Ready(Ok(()));
            }
            self.output = self.filter(input).into();
            buffer.set_filled(start);
        }
        let len = self.output.len().min(buffer.remaining());
        buffer.put_slice(&self.output.split_to(len));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for SingleAuthority<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncReadExt;

    fn frame(kind: u8, flags: u8, parts: &[&[u8]]) -> Vec<u8> {
        let payload = parts.concat();
        [
            &[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, 1],
            &payload[..],
        ]
        .concat()
    }

    fn plain(text: &str) -> Vec<u8> {
        [&[text.len() as u8], text.as_bytes()].concat()
    }

    fn huffman(text: &str) -> Vec<u8> {
        let mut code = Vec::new();
        httlib_huffman::encode(text.as_bytes(), &mut code).unwrap();
        [vec![0x80 | code.len() as u8], code].concat()
    }

    fn connection(authority: &[u8]) -> Vec<u8> {
        [
            vec![b'P'; PREFACE_LEN],
            frame(4, 0, &[]),
            frame(
                HEADERS,
                4,
                &[b"\x3f\xe1\x1f\x83\x44\x01/\x41", authority, b"\x86"],
            ),
            frame(0, 0, &[b"\x41", &plain("data:1,data:2")]),
            frame(
                HEADERS,
                PADDED | PRIORITY,
                &[
                    b"\x02\0\0\0\0\0\x10",
                    &huffman(":authority"),
                    authority,
                    b"\0\0",
                ],
            ),
        ]
        .concat()
    }

    #[tokio::test]
    async fn only_the_authority_changes_however_the_bytes_arrive() {
        for (sent, expected) in [
            (huffman("node:1"), huffman("node:1")),
            (plain("a:1,b:2"), plain("a:1")),
            (plain("%5B::1%5D:1%2C%5B::1%5D:2"), plain("[::1]:1")),
            (
                huffman("#initially=[https://a:1;https://b:2]"),
                plain("a:1"),
            ),
            (huffman("#initially=[[::1]:1]"), plain("[::1]:1")),
            (plain("evil.example/localhost"), plain("-")),
        ] {
            let sent = connection(&sent);
            for chunk_len in 1..=sent.len() {
                let mut stream = SingleAuthority::new(&sent[..]);
                let (mut found, mut chunk) = (Vec::new(), vec![0; chunk_len]);
                while let len @ 1.. = stream.read(&mut chunk).await.unwrap() {
                    found.extend_from_slice(&chunk[..len]);
                }
                assert_eq!(found, connection(&expected), "{chunk_len}");
            }
        }
    }

    #[test]
    fn a_damaged_frame_causes_no_panic_and_holds_little_memory() {
        let mut sent = connection(&huffman("#initially=[a:1;b:2]"));
        let len = sent.len();
        sent.extend([0xff; 2 * PAYLOAD_LEN_MAX]);
        for (at, byte) in (PREFACE_LEN..len).flat_map(|at| (0..=255).map(move |it| (at, it))) {
            let (mut damaged, mut stream) = (sent.clone(), SingleAuthority::new(()));
            damaged[at] = byte;
            stream.filter(&damaged);
            assert!(stream.held.len() < HEAD_LEN + PAYLOAD_LEN_MAX);
        }
    }
}
