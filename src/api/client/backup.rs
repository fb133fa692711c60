//! Transfers of backup files, which can be larger than memory. Files are read on the caller's thread.

use super::{Client, Error, ErrorKind, Method};
use crate::types::Acknowledgement;
use hyper::body::{Body, Bytes, Frame};
use reqwest::header::CONTENT_TYPE;
use std::fs::File;
use std::io::{self, Read};
use std::pin::Pin;
use std::task::{Context, Poll};

const SAVE: &str = "/backup";
const UPLOAD: &str = "/restore/file";
const CHUNK_LEN: usize = 64 << 10;

impl Client {
    /// `POST /backup`. The time limit applies to each chunk.
    pub async fn backup(&self) -> Result<Download<'_>, Error> {
        let opening = self.open(Method::POST, SAVE, "");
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
        self.choose().await?;
        let mut url = self.url().clone();
        url.set_path(UPLOAD);
        url.set_query(None);
        let request = self.http.post(url).body(reqwest::Body::wrap(Upload(file)));
        let request = request.header(CONTENT_TYPE, "application/octet-stream");
        let exchange = async { self.read(request.send().await?).await };
        let response = self.timed(UPLOAD, true, exchange).await?;
        if !response.status().is_success() {
            return Err(self.rejected(UPLOAD, &response));
        }
        serde_json::from_slice(response.body())
            .map_err(|why| self.error(UPLOAD, ErrorKind::Decode, why))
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

struct Upload(File);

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
