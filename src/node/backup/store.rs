//! Stores one backup in a bucket, reads it back, and only then deletes those that it replaces.

use super::catalog::{self, Stored};
use super::retention::History;
use futures_util::{StreamExt as _, TryStreamExt as _};
use sha2::{Digest as _, Sha256};
use std::io;
use synod_bucket::{Bucket, Chunks};
use synod_wire::ClusterId;

/// `file` must end with an error if it is incomplete. After an error, nothing new is in the bucket.
pub(crate) async fn store(bucket: &Bucket, name: &str, file: Chunks<'_>) -> io::Result<()> {
    let mut sent = Sha256::new();
    let file = file.inspect_ok(|chunk| sent.update(chunk));
    let mut stored = bucket.upload(name, file.boxed()).await;
    if stored.is_ok() {
        stored = read_back(bucket, name, sent).await;
    }
    // Even a failed upload may have been completed, if only the response was lost.
    if stored.is_err()
        && let Err(why) = bucket.delete(name).await
    {
        tracing::info!("cannot delete the unverified backup {name}: {why}");
    }
    stored
}

async fn read_back(bucket: &Bucket, name: &str, sent: Sha256) -> io::Result<()> {
    let (mut chunks, mut found) = (bucket.download(name).await?, Sha256::new());
    while let Some(chunk) = chunks.try_next().await? {
        found.update(&chunk);
    }
    match found.finalize() == sent.finalize() {
        true => Ok(()),
        false => Err(io::Error::other("the stored copy differs from the upload")),
    }
}

/// Applies the retention rule after `verified` was stored.
pub(crate) async fn prune(
    bucket: &Bucket,
    cluster: ClusterId,
    history: &History,
    verified: &Stored,
    keep: usize,
) -> io::Result<()> {
    let all = catalog::list(bucket, cluster).await?;
    for expired in history.expired(&all, verified, keep) {
        bucket.delete(&expired.name(cluster)).await?;
    }
    bucket
        .remove_abandoned_uploads(&catalog::folder(cluster))
        .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::stream;
    use synod_bucket::{Bytes, Credentials};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    #[tokio::test]
    async fn a_backup_that_the_bucket_has_cut_is_deleted() {
        let server = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let location = format!("http://{}/b", server.local_addr().unwrap());
        let (sender, mut methods) = tokio::sync::mpsc::channel(9);
        tokio::spawn(async move {
            loop {
                let (mut link, mut request) = (server.accept().await.unwrap().0, vec![0; 3]);
                link.read_exact(&mut request).await.unwrap();
                sender
                    .send(String::from_utf8(request).unwrap())
                    .await
                    .unwrap();
                let response = "HTTP/1.1 200 OK\r\nConnection: close\r\nETag: \"1\"\r\nContent-Length: 2\r\n\
                    Last-Modified: Wed, 14 May 2025 11:20:00 GMT\r\n\r\nwh";
                link.write_all(response.as_bytes()).await.unwrap();
                let _ = link.read_to_end(&mut Vec::new()).await;
            }
        });
        let credentials: Credentials = "THE-ID:THE-SECRET".parse().unwrap();
        let bucket = Bucket::open(
            &location.parse().unwrap(),
            Some(&credentials),
            &Default::default(),
        );
        let file = stream::iter([Ok(Bytes::from("whole"))]).boxed();
        let why = store(&bucket.unwrap(), "a", file).await.unwrap_err();
        assert!(why.to_string().contains("differs"), "{why}");
        assert_eq!(
            [(); 3].map(|()| methods.try_recv().unwrap()),
            ["PUT", "GET", "DEL"]
        );
    }
}
