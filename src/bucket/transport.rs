//! Sends `object_store`'s requests through Synod's own TLS configuration.

use futures_util::future::BoxFuture;
use http_body_util::{BodyExt as _, Limited};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService,
};
use std::io;
use std::time::Duration;
use synod_chain::Roots;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// It includes the upload of one part, which therefore needs 50 kB/s.
const READ_TIMEOUT: Duration = Duration::from_secs(180);
/// `object_store` reads listings and errors into memory. A page of a thousand objects has less than 2 MB.
const DOCUMENT_LEN_MAX: usize = 4 << 20;

/// It uses no proxy, follows no redirect and reads no variable.
#[derive(Clone, Debug)]
pub(crate) struct Transport(reqwest::Client);

impl Transport {
    pub(crate) fn new(roots: &Roots) -> io::Result<Self> {
        let client = roots.client().map_err(io::Error::other)?;
        let client = client
            .connect_timeout(CONNECT_TIMEOUT)
            .read_timeout(READ_TIMEOUT);
        client.build().map(Self).map_err(io::Error::other)
    }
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
        Box::pin(async move {
            let is_download = request.method() == "GET" && request.uri().query().is_none();
            let response = HttpService::call(&self.0, request).await?;
            if is_download && response.status().is_success() {
                return Ok(response);
            }
            Ok(response.map(|body| {
                let failed = |why| HttpError::new(HttpErrorKind::Decode, io::Error::other(why));
                HttpResponseBody::new(Limited::new(body, DOCUMENT_LEN_MAX).map_err(failed))
            }))
        })
    }
}
