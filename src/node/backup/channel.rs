//! Connects the blocking thread that writes or reads a backup to the task that serves its connection.

use axum::body::Bytes;
use std::io::{self, Read, Write};
use tokio::sync::mpsc;

pub(crate) struct ChannelWriter(pub mpsc::Sender<Bytes>);

impl Write for ChannelWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Bytes::copy_from_slice(bytes));
        sent.map_err(|_| io::Error::other("the client stopped reading"))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(crate) struct ChannelReader {
    pub rest: io::Cursor<Bytes>,
    pub chunks: mpsc::Receiver<Bytes>,
}

impl Read for ChannelReader {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        loop {
            let len = self.rest.read(bytes)?;
            if len > 0 || bytes.is_empty() {
                return Ok(len);
            }
            match self.chunks.blocking_recv() {
                Some(chunk) => self.rest = io::Cursor::new(chunk),
                None => return Ok(0),
            }
        }
    }
}
