//! A bucket in S3-compatible storage, or a folder.
//!
//! A bucket gets only the credentials that its caller gives. Nothing is read from variables, from configuration files
//! or from an instance metadata service, because a host controls all of them. It touches only that endpoint or folder.
//!
//! This crate is internal to Synod and has no stable API.
#![doc(hidden)]

mod folder;
mod hedge;
mod location;
mod probe;
#[cfg(test)]
mod tests;
mod transport;

pub use bytes::Bytes;
pub use location::{Credentials, Location, S3Location};

use folder::OpenFolder;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _};
use object_store::aws::{AmazonS3Builder, Checksum};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{GetOptions, MultipartUpload, ObjectStore, ObjectStoreExt as _, RetryConfig};
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use synod_chain::Roots;
use transport::Transport;

/// S3 needs at least 5 MiB and allows 10,000 parts. Cloudflare R2 needs all but the last to be equal.
const PART_LEN: usize = 8 << 20;
const RETRIES_MAX: usize = 3;
/// No retry starts later than this after the request. It includes resuming a long download.
const RETRY_PERIOD: Duration = Duration::from_secs(6 * 3_600);
const ERROR_LEN_MAX: usize = 600;
/// An upload to a folder that has written nothing for so long belongs to a process that was killed.
const ABANDONED_AFTER: Duration = Duration::from_secs(86_400);

pub type Chunks<'a> = BoxStream<'a, io::Result<Bytes>>;

/// An entry of a listing.
pub struct Object {
    /// Its path below the location.
    pub name: String,
    pub size_bytes: u64,
}

/// Its errors never contain the credentials.
pub struct Bucket {
    store: Arc<dyn ObjectStore>,
    /// The same store, with `x-amz-checksum-sha256` on uploads. Object Lock needs that header, but some services refuse it.
    checksummed: Arc<dyn ObjectStore>,
    needs_checksums: AtomicBool,
    location: Location,
    credentials: Option<Credentials>,
    /// After [`Self::stop_if_emptied`]: the folder's path without links, and whether it has had an entry.
    checked_folder: Option<(PathBuf, AtomicBool)>,
}

impl Bucket {
    /// Creates a folder that does not exist, and sends no request. `roots` may name a private CA.
    pub fn open(
        location: &Location,
        credentials: Option<&Credentials>,
        roots: &Roots,
    ) -> io::Result<Self> {
        let [store, checksummed]: [Arc<dyn ObjectStore>; 2] = match (location, credentials) {
            (Location::Folder(path), _) => {
                if path.is_file() {
                    return Err(io::Error::other(format!("{location} is not a folder")));
                }
                std::fs::create_dir_all(path)?;
                let folder = LocalFileSystem::new_with_prefix(path).map_err(io::Error::other)?;
                let folder = Arc::new(folder.with_fsync(true));
                [folder.clone(), folder]
            }
            // The builder would ask an instance metadata service for some.
            (Location::S3(_), None) => {
                return Err(io::Error::other("the bucket needs credentials"));
            }
            (Location::S3(at), Some(credentials)) => {
                let mut builder = AmazonS3Builder::new()
                    .with_endpoint(&at.endpoint)
                    .with_bucket_name(&at.bucket)
                    .with_virtual_hosted_style_request(at.bucket.is_empty())
                    .with_region(&at.region)
                    .with_access_key_id(credentials.key_id.as_str())
                    .with_secret_access_key(credentials.secret.as_str())
                    .with_http_connector(Transport::new(roots)?)
                    // Not every service has the bulk request.
                    .with_disable_bulk_delete(true)
                    .with_retry(RetryConfig {
                        max_retries: RETRIES_MAX,
                        retry_timeout: RETRY_PERIOD,
                        ..RetryConfig::default()
                    });
                if let Some(token) = &credentials.token {
                    builder = builder.with_token(token.as_str());
                }
                let build = |builder: AmazonS3Builder| {
                    let bucket = builder.build().map_err(io::Error::other)?;
                    io::Result::Ok(Arc::new(PrefixStore::new(bucket, at.prefix.as_str())))
                };
                let plain = build(builder.clone())?;
                let checksummed = build(builder.with_checksum_algorithm(Checksum::SHA256))?;
                [plain, checksummed]
            }
        };
        let is_amazon =
            matches!(location, Location::S3(at) if at.endpoint.ends_with(location::AMAZON));
        Ok(Self {
            store,
            checksummed,
            needs_checksums: AtomicBool::new(is_amazon),
            location: location.clone(),
            credentials: credentials.cloned(),
            checked_folder: None,
        })
    }

    /// Makes [`Self::put`] fail while a folder that had entries is missing or empty, as it is when its file system is
    /// not mounted. New objects would otherwise go into another folder, and vanish when the real one returns.
    /// It needs Linux.
    pub fn stop_if_emptied(mut self) -> Self {
        if let Location::Folder(path) = &self.location {
            let has_entries = std::fs::read_dir(path).is_ok_and(|mut it| it.next().is_some());
            // The store reads from where the links led when it was opened.
            let path = path.canonicalize().unwrap_or_else(|_| path.clone());
            self.checked_folder = Some((path, has_entries.into()));
        }
        self
    }

    /// The objects below `folder`, in any order.
    pub fn list(&self, folder: &str) -> BoxStream<'_, io::Result<Object>> {
        let listing = self.store.list(Some(&Path::from(folder)));
        let objects = listing.map_ok(|it| Object {
            // Of the characters in Synod's names, `Path::from` escapes only this one. Objects are stored under that form.
            name: it.location.as_ref().replace("%7E", "~"),
            size_bytes: it.size,
        });
        objects.map_err(|why| self.error(&why)).boxed()
    }

    pub async fn download(&self, name: &str) -> io::Result<Chunks<'_>> {
        let object = self.store.get(&Path::from(name)).await;
        let chunks = object.map_err(|why| self.error(&why))?.into_stream();
        Ok(chunks.map_err(|why| self.error(&why)).boxed())
    }

    /// A range of an object, or less if the object ends before it does. `None` if there is no such object.
    pub async fn read(&self, name: &str, range: Range<u64>) -> io::Result<Option<Bytes>> {
        let (path, len) = (Path::from(name), (range.end - range.start) as usize);
        let options = GetOptions::new().with_range(Some(range.clone()));
        let mut chunks = match self.store.get_opts(&path, options).await {
            Ok(object) => object.into_stream(),
            Err(object_store::Error::NotFound { .. }) => return Ok(None),
            // A range beyond the end is an error too.
            Err(why) => match self.store.head(&path).await {
                Ok(object) if object.size <= range.start => return Ok(Some(Bytes::new())),
                _ => return Err(self.error(&why)),
            },
        };
        let mut bytes = Vec::new();
        while bytes.len() < len
            && let Some(chunk) = chunks.try_next().await.map_err(|why| self.error(&why))?
        {
            bytes.extend_from_slice(&chunk[..chunk.len().min(len - bytes.len())]);
        }
        Ok(Some(bytes.into()))
    }

    /// Stores an object with one request.
    pub async fn put(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        let path = Path::from(name);
        if let Some((folder, was_used)) = &self.checked_folder {
            let (folder, must_have_entries) = (folder.clone(), was_used.load(Ordering::Relaxed));
            let put = move || OpenFolder::new(&folder, must_have_entries)?.put(&path, bytes);
            tokio::task::spawn_blocking(put).await??;
            was_used.store(true, Ordering::Relaxed);
            return Ok(());
        }
        let put = |store: Arc<dyn ObjectStore>| {
            let (path, bytes) = (&path, bytes.clone());
            async move { store.put(path, bytes.into()).await }
        };
        self.negotiate_checksums(put).await.map(drop)
    }

    /// Runs `upload`, and repeats it with checksums if the service asks for them. Later uploads then have them at once.
    async fn negotiate_checksums<T, F: Future<Output = object_store::Result<T>>>(
        &self,
        upload: impl Fn(Arc<dyn ObjectStore>) -> F,
    ) -> io::Result<T> {
        if !self.needs_checksums.load(Ordering::Relaxed) {
            match upload(Arc::clone(&self.store)).await {
                Err(why) if asks_for_checksum(&why) => {}
                result => return result.map_err(|why| self.error(&why)),
            }
        }
        let result = upload(Arc::clone(&self.checksummed)).await;
        self.needs_checksums
            .fetch_or(result.is_ok(), Ordering::Relaxed);
        result.map_err(|why| self.error(&why))
    }

    /// The object appears only once `chunks` has ended without an error. One part at a time is in memory.
    pub async fn upload(&self, name: &str, chunks: Chunks<'_>) -> io::Result<()> {
        let (path, mut parts) = (Path::from(name), Parts(chunks.fuse().boxed(), Bytes::new()));
        let first = Bytes::from(parts.next().await?);
        if first.len() < PART_LEN {
            return self.put(name, first).await;
        }
        let begin = move |store| begin_upload(store, path.clone(), first.clone());
        let mut upload = self.negotiate_checksums(begin).await?;
        let uploaded = self.upload_parts(upload.as_mut(), parts).await;
        if uploaded.is_err() {
            // The first error says more, and unfinished parts are no object.
            let _ = upload.abort().await;
        }
        uploaded
    }

    async fn upload_parts(
        &self,
        upload: &mut dyn MultipartUpload,
        mut rest: Parts<'_>,
    ) -> io::Result<()> {
        let mut part = rest.next().await?;
        while !part.is_empty() {
            let sent = upload.put_part(part.into()).await;
            sent.map_err(|why| self.error(&why))?;
            part = rest.next().await?;
        }
        let completed = upload.complete().await;
        completed.map(drop).map_err(|why| self.error(&why))
    }

    /// It also succeeds if there is no such object.
    pub async fn delete(&self, name: &str) -> io::Result<()> {
        match self.store.delete(&Path::from(name)).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(why) => Err(self.error(&why)),
        }
    }

    /// Removes what killed uploads have left in `folder`. S3 needs a lifecycle rule for that.
    pub async fn remove_abandoned_uploads(&self, folder: &str) -> io::Result<()> {
        let Location::Folder(root) = &self.location else {
            return Ok(());
        };
        let mut files = tokio::fs::read_dir(root.join(folder)).await?;
        while let Some(file) = files.next_entry().await? {
            // `object_store` writes to NAME#NUMBER, and hides such files.
            let name = file.file_name().to_string_lossy().into_owned();
            let is_draft = name
                .split_once('#')
                .is_some_and(|(_, number)| number.parse::<u64>().is_ok());
            if is_draft
                && let Ok(age) = file.metadata().await?.modified()?.elapsed()
                && age > ABANDONED_AFTER
            {
                tokio::fs::remove_file(file.path()).await?;
            }
        }
        Ok(())
    }

    /// A service's error may repeat the key id, and has any length and characters.
    fn error(&self, why: &object_store::Error) -> io::Error {
        let mut text = why.to_string();
        let causes = std::iter::successors(std::error::Error::source(why), |it| it.source());
        if let Some(cause) = causes.last().map(ToString::to_string)
            && !text.contains(&cause)
        {
            text = format!("{text}: {cause}");
        }
        for key in self
            .credentials
            .iter()
            .flat_map(|it| it.token.iter().chain([&it.secret, &it.key_id]))
        {
            text = text.replace(key.as_str(), "(a secret)");
        }
        let printable = text.chars().map(|c| if c.is_control() { ' ' } else { c });
        io::Error::other(String::from_iter(printable.take(ERROR_LEN_MAX)))
    }
}

fn asks_for_checksum(why: &object_store::Error) -> bool {
    let text = why.to_string().to_ascii_lowercase();
    text.contains("content-md5") || text.contains("x-amz-checksum")
}

/// Creates a multipart upload and sends its first part, which shows whether the service needs checksums.
async fn begin_upload(
    store: Arc<dyn ObjectStore>,
    path: Path,
    part: Bytes,
) -> object_store::Result<Box<dyn MultipartUpload>> {
    let mut upload = store.put_multipart(&path).await?;
    let sent = upload.put_part(part.into()).await;
    if sent.is_err() {
        let _ = upload.abort().await;
    }
    sent.map(|()| upload)
}

/// Chunks of any size, and the unused rest of the last one.
struct Parts<'a>(Chunks<'a>, Bytes);

impl Parts<'_> {
    /// Only the last part is shorter than `PART_LEN`. After it, they are empty.
    async fn next(&mut self) -> io::Result<Vec<u8>> {
        let mut part = Vec::new();
        loop {
            let len = self.1.len().min(PART_LEN - part.len());
            part.extend_from_slice(&self.1.split_to(len));
            if part.len() == PART_LEN {
                return Ok(part);
            }
            match self.0.try_next().await? {
                Some(chunk) => self.1 = chunk,
                None => return Ok(part),
            }
        }
    }
}
