//! Transfers of backup files, which can be larger than memory. Files are read on the caller's thread.

use super::{Client, Error, ErrorKind, Method};
use crate::types::Acknowledgement;
use hyper::body::{Body, Bytes, Frame};
use reqwest::header::CONTENT_TYPE;
use serde::de::DeserializeOwned;
use std::fs::File;
use std::io::{self, Read, Seek as _, Take};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

const SAVE: &str = "/backup";
const UPLOAD: &str = "/restore/file";
const CHUNK_LEN: usize = 64 << 10;
/// An upload has this long, and a second for every `UPLOAD_RATE_MIN` bytes.
const UPLOAD_BASE_S: u64 = 180;
const UPLOAD_RATE_MIN: u64 = 100_000;

impl Client {
    /// `POST /backup`. The time limit applies to each chunk.
    pub async fn backup(&self) -> Result<Download<'_>, Error> {
        self.download(SAVE).await
    }

    /// Like [`Self::backup`], for a path with a query.
    #[doc(hidden)]
    pub async fn download(&self, path: &str) -> Result<Download<'_>, Error> {
        let opening = self.open(Method::POST, path, "");
        let response = self.timed(SAVE, false, opening).await?;
        if !response.status().is_success() {
            let response = self.timed(SAVE, false, self.read(response)).await?;
            return Err(self.rejected(SAVE, &response));
        }
        let client = self;
        Ok(Download { client, response })
    }

    /// `POST /restore/file`, after the owner's `POST /restore`. The time limit applies to the whole upload.
    pub async fn upload_backup(&self, file: File) -> Result<Acknowledgement, Error> {
        self.send_file(UPLOAD, file.take(u64::MAX)).await
    }

    /// Posts the first `len` bytes of a backup file, with a time limit that suits them.
    #[doc(hidden)]
    pub async fn upload<T: DeserializeOwned>(
        &self,
        path: &str,
        mut file: File,
        len: u64,
    ) -> Result<T, Error> {
        file.rewind().map_err(Error::setup)?;
        let limit = Duration::from_secs(UPLOAD_BASE_S + len / UPLOAD_RATE_MIN);
        let client = self.clone().with_timeout(limit);
        client.send_file(path, file.take(len)).await
    }

    async fn send_file<T: DeserializeOwned>(
        &self,
        path: &str,
        file: Take<File>,
    ) -> Result<T, Error> {
        self.choose().await?;
        let mut url = self.url().clone();
        url.set_path(path);
        url.set_query(None);
        let request = self.http.post(url).body(reqwest::Body::wrap(Upload(file)));
        let request = request.header(CONTENT_TYPE, "application/octet-stream");
        let exchange = async { self.read(request.send().await?).await };
        let response = self.timed(path, true, exchange).await?;
        if !response.status().is_success() {
            return Err(self.rejected(path, &response));
        }
        serde_json::from_slice(response.body())
            .map_err(|why| self.error(path, ErrorKind::Decode, why))
    }
}

/// A backup that is arriving. If the node fails meanwhile, it ends early without an error, so check the file.
pub struct Download<'a> {
    client: &'a Client,
    response: reqwest::Response,
}

impl Download<'_> {
    /// The next bytes, or `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        self.client.timed(SAVE, false, self.response.chunk()).await
    }
}

struct Upload(Take<File>);

impl Body for Upload {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let mut chunk = vec![0; CHUNK_LEN];
        Poll::Ready(match self.0.read(&mut chunk) {
            Ok(0) => None,
            Ok(len) => Some(Ok(Frame::data(Bytes::from(chunk).slice(..len)))),
            Err(why) => Some(Err(why)),
        })
    }
}
