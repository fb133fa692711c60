//! Sends `object_store`'s requests through Synod's own TLS configuration, and hedges the slow ones.

use crate::hedge::Hedge;
use futures_util::future::BoxFuture;
use futures_util::stream;
use http_body_util::{BodyExt as _, LengthLimitError, Limited, StreamBody};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService,
};
use reqwest::Client;
use reqwest::header::{CONTENT_LENGTH, RANGE};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use synod_chain::Roots;
use tokio::time::timeout;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A request fails after this long without a byte of its response, plus the time for its upload.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The same limit while the service joins the parts of an upload.
const COMPLETION_SILENCE_MAX: Duration = Duration::from_secs(180);
/// A streamed download is resumed after its first pause of this length.
const FIRST_PAUSE_MAX: Duration = Duration::from_secs(10);
/// The slowest upload. A link needs twice this rate, because a copy of the request may share it.
const UPLOAD_BYTES_PER_MS_MIN: u64 = 25;
/// `object_store` reads listings and errors into memory. A page of a thousand objects has less than 2 MB.
const DOCUMENT_LEN_MAX: u64 = 4 << 20;
/// A range up to this length is read into memory, so that a slow body is hedged too. A longer one is streamed.
const BUFFERED_LEN_MAX: u64 = 16 << 20;

/// It uses no proxy, follows no redirect and reads no variable.
#[derive(Clone, Debug)]
pub(crate) struct Transport {
    pooled: Client,
    /// Sends each copy of a request on a new connection, because all idle ones may be dead.
    unpooled: Client,
    uploads: Arc<Hedge>,
    downloads: Arc<Hedge>,
}

impl Transport {
    pub(crate) fn new(roots: &Roots) -> io::Result<Self> {
        let client = |idle_max| {
            let client = roots.client().map_err(io::Error::other)?;
            let client = client
                .connect_timeout(CONNECT_TIMEOUT)
                .pool_max_idle_per_host(idle_max);
            client.build().map_err(io::Error::other)
        };
        Ok(Self {
            pooled: client(usize::MAX)?,
            unpooled: client(0)?,
            uploads: Arc::default(),
            downloads: Arc::default(),
        })
    }

    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (hedge, size_bytes) = match request.body().content_length() {
            0 => (&self.downloads, buffered_range_len(&request).unwrap_or(0)),
            // This completes a multipart upload. Of two such requests, one may fail.
            _ if request.method() == "POST" => {
                return exchange(&self.pooled, &request, COMPLETION_SILENCE_MAX).await;
            }
            len => (&self.uploads, len as u64),
        };
        let copy = || async {
            let response = exchange(&self.unpooled, &request, SILENCE_MAX).await.ok()?;
            // A service may refuse the copy only because the original is still running.
            let is_busy = matches!(response.status().as_u16(), 409 | 429 | 500..);
            (!is_busy).then_some(response)
        };
        let original = exchange(&self.pooled, &request, SILENCE_MAX);
        hedge.run(size_bytes, original, copy).await
    }
}

fn buffered_range_len(request: &HttpRequest) -> Option<u64> {
    let range = request.headers().get(RANGE)?.to_str().ok()?;
    let (first, last) = range.strip_prefix("bytes=")?.split_once('-')?;
    let distance = last.parse::<u64>().ok()?.checked_sub(first.parse().ok()?)?;
    (distance < BUFFERED_LEN_MAX).then(|| distance + 1)
}

/// Sends the request once, and reads the whole response unless it is a long download.
async fn exchange(
    client: &Client,
    request: &HttpRequest,
    silence_max: Duration,
) -> Result<HttpResponse, HttpError> {
    let upload_ms = request.body().content_length() as u64 / UPLOAD_BYTES_PER_MS_MIN;
    let limit = silence_max + Duration::from_millis(upload_ms);
    let response = timeout(limit, HttpService::call(client, request.clone())).await;
    let (head, body) = response.map_err(|_| silent(limit))??.into_parts();

    let len_max = DOCUMENT_LEN_MAX.max(buffered_range_len(request).unwrap_or(0));
    let len = head.headers.get(CONTENT_LENGTH);
    let len = len.and_then(|it| it.to_str().ok()?.parse::<u64>().ok());
    let is_download = request.method() == "GET" && request.uri().query().is_none();
    if is_download && head.status.is_success() && len.is_none_or(|it| it > len_max) {
        // `object_store` resumes a download only a few times, so later pauses may be longer.
        let pause_max = match request.headers().contains_key(RANGE) {
            true => silence_max,
            false => FIRST_PAUSE_MAX,
        };
        return Ok(HttpResponse::from_parts(
            head,
            limit_pauses(body, pause_max),
        ));
    }
    let body = Limited::new(limit_pauses(body, silence_max), len_max as usize);
    let body = body.collect().await.map_err(|why| {
        let kind = match why.is::<LengthLimitError>() {
            true => HttpErrorKind::Decode,
            false => HttpErrorKind::Interrupted,
        };
        HttpError::new_boxed(kind, why)
    })?;
    let body = HttpResponseBody::new(body.map_err(|never| match never {}));
    Ok(HttpResponse::from_parts(head, body))
}

fn limit_pauses(body: HttpResponseBody, limit: Duration) -> HttpResponseBody {
    let frames = stream::try_unfold(body, move |mut body| async move {
        let frame = timeout(limit, body.frame()).await;
        let frame = frame.map_err(|_| silent(limit))?.transpose()?;
        Ok::<_, HttpError>(frame.map(|it| (it, body)))
    });
    HttpResponseBody::new(StreamBody::new(frames))
}

/// `object_store` does not retry a request after an error of this kind. Its copies have had no answer either.
fn silent(limit: Duration) -> HttpError {
    let why = format!("the service sent nothing for {} s", limit.as_secs());
    HttpError::new(HttpErrorKind::Unknown, io::Error::other(why))
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl HttpService for Transport {
    fn call<'a, 'b>(
        &'a self,
        request: HttpRequest,
    ) -> BoxFuture<'b, Result<HttpResponse, HttpError>>
    where
        'a: 'b,
        Self: 'b,
    {
        Box::pin(self.send(request))
    }
}
