//! Passes another client's request on to the node, for `synod console`.

use super::{Client, Error, Method};
use axum::body::{Body, Bytes};
use axum::http::{HeaderMap, Response, Uri};

impl Client {
    /// Sends a request once, with exactly these headers, and streams the response. The client's own credential is not
    /// sent, and its time limit covers only the start of the response.
    #[doc(hidden)]
    pub async fn relay(
        &self,
        method: Method,
        target: &Uri,
        headers: HeaderMap,
        body: Bytes,
    ) -> Result<Response<Body>, Error> {
        let write = method != Method::GET;
        let sending = async {
            let mut url = self.url().clone();
            url.set_path(target.path());
            url.set_query(target.query());
            let request = self.http.request(method, url);
            request.headers(headers).body(body).send().await
        };
        let response = self.timed(target.path(), write, sending).await?;
        Ok(Response::<reqwest::Body>::from(response).map(Body::new))
    }
}
