//! Tests that a bucket and its credentials work.

use crate::{Bucket, Location};
use futures_util::{TryStreamExt as _, future};
use std::io;
use std::time::Duration;

const FOLDER: &str = "synod-test";
const STEP_TIMEOUT: Duration = Duration::from_secs(20);

impl Bucket {
    /// Writes, reads, lists and deletes a small object, whose name has the random `nonce`. A bucket that only refuses
    /// the delete is still usable, so that error is returned as `Ok(Some(_))`.
    pub async fn probe(&self, nonce: u64) -> io::Result<Option<io::Error>> {
        let name = format!("{FOLDER}/{nonce:016x}");
        step("write", &name, self.put(&name, name.clone().into())).await?;
        let reading = async {
            let found = self.read(&name, 0..name.len() as u64).await?;
            require(
                found.is_some_and(|it| it == name),
                "it is missing or altered",
            )
        };
        let listing = async {
            let found = self
                .list(FOLDER)
                .try_any(|it| future::ready(it.name == name));
            require(found.await?, "the listing lacks it")
        };
        let checked = step("read", &name, reading)
            .await
            .and(step("list", &name, listing).await);
        let deleted = step("delete", &name, self.delete(&name)).await;
        if let Location::Folder(root) = &self.location {
            // It fails if another test is using the folder.
            let _ = tokio::fs::remove_dir(root.join(FOLDER)).await;
        }
        checked.map(|()| deleted.err())
    }
}

fn require(holds: bool, why: &str) -> io::Result<()> {
    holds.then_some(()).ok_or_else(|| io::Error::other(why))
}

async fn step(
    verb: &str,
    name: &str,
    request: impl Future<Output = io::Result<()>>,
) -> io::Result<()> {
    let result = tokio::time::timeout(STEP_TIMEOUT, request).await;
    let result = result.unwrap_or_else(|why| Err(why.into()));
    result.map_err(|why| io::Error::other(format!("cannot {verb} the test object {name}: {why}")))
}
