//! Counter families with cached handles. A lookup in a [`Family`] takes a lock and a hash, which is too slow for each
//! frame. A family also cannot list its series, which `/status` needs.

use crate::lock;
use prometheus_client::metrics::{counter::Counter, family::Family};
use std::collections::BTreeMap;
use std::sync::{Mutex, OnceLock};
use synod_net::paths::PeerPath;
use synod_wire::message::Kind;

pub(super) type Labels = Vec<(&'static str, String)>;

/// Frames by kind. A series appears with its first frame, and takes no lock after that.
#[derive(Default)]
pub(super) struct FrameCounters {
    pub family: Family<Labels, Counter>,
    path: Option<PeerPath>,
    /// In the order of [`Kind::ALL`].
    handles: [OnceLock<Counter>; Kind::ALL.len()],
}

impl FrameCounters {
    pub(super) fn for_path(family: &Family<Labels, Counter>, path: PeerPath) -> Self {
        Self {
            family: family.clone(),
            path: Some(path),
            handles: Default::default(),
        }
    }

    pub(super) fn inc(&self, kind: Kind) {
        let create = || {
            let mut labels = vec![("kind", kind.name().to_owned())];
            labels.extend(self.path.map(|path| ("way", path.name().to_owned())));
            self.family.get_or_create_owned(&labels)
        };
        if let Some(at) = Kind::ALL.iter().position(|known| *known == kind) {
            self.handles[at].get_or_init(create).inc();
        }
    }

    pub(super) fn get(&self, kind: Kind) -> Option<u64> {
        let at = Kind::ALL.iter().position(|known| *known == kind)?;
        Some(self.handles[at].get()?.get())
    }

    pub(super) fn read(&self) -> BTreeMap<String, u64> {
        let all = Kind::ALL.iter().zip(&self.handles);
        all.filter_map(|(kind, handle)| Some((kind.name().to_owned(), handle.get()?.get())))
            .collect()
    }
}

#[derive(Default)]
pub(super) struct LabelledCounters {
    pub family: Family<[(&'static str, &'static str); 1], Counter>,
    handles: Mutex<BTreeMap<&'static str, Counter>>,
}

impl LabelledCounters {
    pub(super) fn inc_by(&self, label: &'static str, value: &'static str, count: u64) {
        let create = || self.family.get_or_create_owned(&[(label, value)]);
        let mut handles = lock(&self.handles);
        handles.entry(value).or_insert_with(create).inc_by(count);
    }

    pub(super) fn read(&self) -> BTreeMap<String, u64> {
        let handles = lock(&self.handles);
        BTreeMap::from_iter(handles.iter().map(|(k, n)| ((*k).to_owned(), n.get())))
    }
}
