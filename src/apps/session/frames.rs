//! The messages of a session. Each is a length of four bytes, followed by its postcard encoding.

use crate::request::TerminalSize;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The most data in one frame.
pub const CHUNK_BYTES: usize = 64 << 10;
const FRAME_BYTES_MAX: usize = 2 * CHUNK_BYTES;

/// Add new variants at the end, because the command and guard may be of different releases.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Frame {
    /// The copy has begun the work. Its first frame is this one or [`Self::Failed`].
    Accepted,
    /// The copy's last frame, with the exit code. All earlier writes are committed.
    Done(u8),
    /// The sender's last frame, with the reason.
    Failed(String),
    /// Keeps a gateway from closing an idle connection.
    Ping,
    /// A part of a stream or of a file.
    Data(Bytes),
    /// A part of a command's standard error, or a warning.
    Errors(Bytes),
    /// The end of a stream, a file or a folder.
    End,
    Resize(TerminalSize),
    Line(Line),
    Folder(Metadata),
    File(Metadata),
    /// A symbolic link, and its target.
    Link(Metadata, Vec<u8>),
    /// A named pipe.
    Pipe(Metadata),
}

/// A line of a log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Line {
    /// Unix time on the copy's clock.
    pub time_ms: u64,
    /// A service's name, or `guard`.
    pub source: String,
    pub text: String,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Metadata {
    pub name: Vec<u8>,
    pub mode: u32,
    /// Unix time.
    pub modified_s: i64,
}

fn check_len(len: usize) -> io::Result<usize> {
    let why = || io::Error::other(format!("a message has more than {FRAME_BYTES_MAX} bytes"));
    (len <= FRAME_BYTES_MAX).then_some(len).ok_or_else(why)
}

pub async fn write_frame(
    stream: &mut (impl AsyncWrite + Unpin),
    frame: &impl Serialize,
) -> io::Result<()> {
    let mut bytes = postcard::to_io(frame, vec![0; 4]).map_err(io::Error::other)?;
    let len = check_len(bytes.len() - 4)? as u32;
    bytes[..4].copy_from_slice(&len.to_be_bytes());
    stream.write_all(&bytes).await?;
    stream.flush().await
}

pub async fn read_frame<T: DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
) -> io::Result<T> {
    let mut bytes = vec![0; check_len(stream.read_u32().await? as usize)?];
    stream.read_exact(&mut bytes).await?;
    postcard::from_bytes(&bytes).map_err(io::Error::other)
}
