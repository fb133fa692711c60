//! Lists and gets a volume's objects. Each page is linearizable, but commits can come between two pages.

use super::{Volume, encode, malformed, transfer_time};
use crate::error::Error;
use crate::etcd::session::Session;
use hyper::Method;
use hyper::body::Bytes;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::Arc;
use synod_proof::volume::{
    BODY_BYTES_MAX, Get, List, NAME_LEN_MAX, OBJECTS_MAX, PAGE_LEN_MAX, VOLUME_BYTES_MAX,
};

/// Several times what the storage engine ever stores.
const LISTED_MAX: usize = 1 << 21;

impl Volume {
    /// The names and sizes of all objects.
    pub async fn list(&self) -> Result<BTreeMap<Bytes, u64>, Error> {
        let (mut all, mut after) = (BTreeMap::new(), Bytes::new());
        while all.len() < LISTED_MAX {
            let is_valid = |page: &Vec<(Bytes, u64)>| {
                page.len() <= PAGE_LEN_MAX
                    && page.is_sorted_by(|a, b| a.0 < b.0)
                    && page
                        .iter()
                        .all(|it| it.0 > after && it.0.len() <= NAME_LEN_MAX)
            };
            let request = encode(&List {
                volume: self.name.to_string(),
                after: after.clone(),
            });
            let page = self.page("/volumes/list", request, is_valid).await?;
            let last = page.get(PAGE_LEN_MAX - 1).map(|(name, _)| name.clone());
            all.extend(page);
            match last {
                Some(last) => after = last,
                None => return Ok(all),
            }
        }
        Err(self.too_much())
    }

    /// Those of these objects that exist, in the order of `names`. Each value has its own allocation.
    pub async fn get(&self, mut names: &[Bytes]) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let (mut found, mut bytes) = (Vec::new(), 0);
        while !names.is_empty() {
            let asked = &names[..names.len().min(OBJECTS_MAX)];
            let is_valid = |page: &Vec<Option<Bytes>>| (1..=asked.len()).contains(&page.len());
            let request = encode(&Get {
                volume: self.name.to_string(),
                names: asked.to_vec(),
            });
            let page = self.page("/volumes/get", request, is_valid).await?;
            names = &names[page.len()..];
            for (name, value) in asked.iter().zip(page) {
                bytes += value.as_ref().map_or(0, |it| it.len() as u64);
                found.extend(value.map(|value| (name.clone(), value)));
            }
            if bytes > VOLUME_BYTES_MAX {
                return Err(self.too_much());
            }
        }
        Ok(found)
    }

    /// Sends further calls of [`Self::list`] and [`Self::get`] to another node.
    pub fn next_node(&self) {
        self.objects.next_node();
    }

    async fn page<T: DeserializeOwned>(
        &self,
        path: &str,
        request: Bytes,
        is_valid: impl Fn(&T) -> bool,
    ) -> Result<T, Error> {
        let (request, is_valid) = (&request, &is_valid);
        let attempt = |session: Arc<Session>| async move {
            let answer = self
                .objects
                .fetch(&session, Method::POST, path, request.clone());
            let page = postcard::from_bytes(&answer.await?).ok().filter(is_valid);
            page.ok_or_else(|| malformed(&session))
        };
        self.objects
            .retry(transfer_time(BODY_BYTES_MAX), attempt)
            .await
    }

    fn too_much(&self) -> Error {
        self.next_node();
        Error::Untrusted("a node sent more objects than a volume can have".to_owned())
    }
}
