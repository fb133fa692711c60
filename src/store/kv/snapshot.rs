//! The snapshot format: a header, the leases and the keyspace. Both directions stream, so neither holds a second copy of
//! the data. The bytes depend only on the state, not on the shape of its trees.

use crate::admission::Admission;
use crate::auth::Auth;
use crate::import::{Import, ImportStatus};
use crate::keyspace::{Keyspace, Loader, Record};
use crate::leases::{Lease, Leases};
use crate::quotas::QuotaDecision;
use crate::timeline::{Sample, Timeline};
use crate::volume::{VolumeHeader, VolumeLoader, Volumes};
use bytes::Bytes;
use serde::de::{SeqAccess, Visitor};
use serde::ser::SerializeSeq;
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};
use std::fmt;
use std::sync::Arc;

/// Leaves room to generate further ids without an overflow.
const GENERATED_ID_MAX: i64 = 3 << 61;

/// Everything that the store replicates.
#[derive(Clone, Default)]
pub(crate) struct Contents {
    pub(crate) keyspace: Keyspace,
    pub(crate) leases: Leases,
    pub(crate) timeline: Timeline,
    pub(crate) quota_bytes: u64,
    pub(crate) auth: Arc<Auth>,
    pub(crate) alarm: bool,
    pub(crate) alarm_members: Arc<[u64]>,
    pub(crate) import: Option<Arc<Import>>,
    pub(crate) keeps_history: bool,
    /// The number, id and batch of the last step of an undo.
    pub(crate) last_undo: [u64; 3],
    /// Only a namespace has one.
    pub(crate) admission: Option<Arc<Admission>>,
    /// Only a namespace has any.
    pub(crate) volumes: Volumes,
    /// Set only in a snapshot of the namespaces, whose own format has no room for it.
    pub(crate) quota_decision: Option<Arc<QuotaDecision>>,
    /// A namespace's last request for an anchor. In such a snapshot, the blank store has the highest of all requests.
    pub(crate) anchor_request: u64,
}

/// A view of the store that later commands do not change. A decoded one may instead hold the reason why it is
/// inconsistent, because postcard's errors cannot carry it.
pub struct Snapshot(pub(crate) Result<Contents, &'static str>);

#[derive(Serialize, Deserialize)]
pub(crate) struct Header {
    quota_bytes: u64,
    alarm: bool,
    last_generated_id: i64,
    samples: Vec<Sample>,
}

/// A snapshot is a sequence of these. New variants go at the end.
#[derive(Serialize, Deserialize)]
pub(crate) enum Item<B> {
    Header(Header),
    Lease(i64, Lease),
    Keyspace(Record<B>),
    /// This variant and the following ones need feature level 3.
    IndexedLease(i64, Lease, u64),
    KeepsHistory,
    Admission(Admission),
    Auth(Auth),
    AlarmMember(u64),
    Import(ImportStatus),
    ImportLease(i64, Lease),
    ImportKeyspace(Record<B>),
    /// This variant and the following ones need feature level 4.
    QuotaDecision(QuotaDecision),
    AnchorRequest(u64),
    Volume(String, VolumeHeader),
    /// It belongs to the last volume.
    Object(Bytes, Bytes),
    /// It follows the admission, and needs feature level 5.
    AdmissionKms(String),
    /// It needs feature level 5.
    LastUndo([u64; 3]),
}

impl Serialize for Snapshot {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let contents = self.0.as_ref().map_err(ser::Error::custom)?;
        let (keyspace, leases) = (&contents.keyspace, &contents.leases);
        let header = Item::Header(Header {
            quota_bytes: contents.quota_bytes,
            alarm: contents.alarm,
            last_generated_id: leases.last_generated_id,
            samples: contents.timeline.samples().collect(),
        });
        let auth = (!contents.auth.is_unused()).then(|| Item::Auth(Auth::clone(&contents.auth)));
        let keeps_history = contents.keeps_history.then_some(Item::KeepsHistory);
        let admission = contents.admission.as_deref().cloned().map(Item::Admission);
        let kms = contents.admission.as_ref().and_then(|it| it.kms.clone());
        let quotas = contents.quota_decision.as_deref().cloned();
        let anchor_request = Some(contents.anchor_request).filter(|it| *it > 0);
        let last_undo = Some(contents.last_undo).filter(|it| *it != [0; 3]);
        let volumes = contents.volumes.iter().flat_map(|(name, volume)| {
            let objects = volume.after(&[]);
            std::iter::once(Item::Volume(name.clone(), volume.header.clone()))
                .chain(objects.map(|(name, value)| Item::Object(name.clone(), value.clone())))
        });
        let import = || {
            contents.import.iter().flat_map(|it| {
                let leases = it
                    .leases
                    .by_id()
                    .map(|(id, lease)| Item::ImportLease(id, lease));
                std::iter::once(Item::Import(it.status))
                    .chain(leases)
                    .chain(it.keyspace.records().map(Item::ImportKeyspace))
            })
        };
        let mut out = out.serialize_seq(Some(
            1 + keeps_history.iter().len()
                + admission.iter().len()
                + kms.iter().len()
                + quotas.iter().len()
                + anchor_request.iter().len()
                + last_undo.iter().len()
                + contents.volumes.item_count()
                + leases.len()
                + auth.iter().len()
                + contents.alarm_members.len()
                + import().count()
                + keyspace.record_count(),
        ))?;
        std::iter::once(header)
            .chain(auth)
            .chain(keeps_history)
            .chain(admission)
            .chain(kms.map(Item::AdmissionKms))
            .chain(quotas.map(Item::QuotaDecision))
            .chain(leases.by_id().map(|(id, lease)| match lease.index {
                0 => Item::Lease(id, lease),
                index => Item::IndexedLease(id, lease, index),
            }))
            .chain(keyspace.records().map(Item::Keyspace))
            .chain(
                contents
                    .alarm_members
                    .iter()
                    .copied()
                    .map(Item::AlarmMember),
            )
            .chain(import())
            .chain(anchor_request.map(Item::AnchorRequest))
            .chain(volumes)
            .chain(last_undo.map(Item::LastUndo))
            .try_for_each(|item| out.serialize_element(&item))?;
        out.end()
    }
}

impl<'de> Deserialize<'de> for Snapshot {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_seq(Reader::default())
    }
}

#[derive(Default)]
struct Reader {
    header: Option<Header>,
    auth: Arc<Auth>,
    keeps_history: bool,
    admission: Option<Arc<Admission>>,
    quota_decision: Option<Arc<QuotaDecision>>,
    anchor_request: u64,
    last_undo: [u64; 3],
    volumes: VolumeLoader,
    leases: Leases,
    keyspace: Loader,
    alarm_members: Vec<u64>,
    import: Option<ImportStatus>,
    import_leases: Leases,
    import_keyspace: Loader,
}

impl<'de> Visitor<'de> for Reader {
    type Value = Snapshot;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the items of a key-value snapshot")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<Snapshot, A::Error> {
        let mut checked = Ok(());
        while let Some(item) = items.next_element()? {
            checked = checked.and_then(|()| self.add(item));
        }
        Ok(Snapshot(checked.and_then(|()| self.finish())))
    }
}

impl Reader {
    fn add(&mut self, item: Item<Bytes>) -> Result<(), &'static str> {
        match item {
            Item::Header(header) => match self.header.replace(header) {
                Some(_) => Err("the header is repeated"),
                None => Ok(()),
            },
            Item::Auth(auth) => {
                self.auth = Arc::new(auth);
                Ok(())
            }
            Item::AlarmMember(member) => {
                self.alarm_members.push(member);
                Ok(())
            }
            Item::Import(status) => {
                self.import = Some(status);
                Ok(())
            }
            Item::ImportLease(id, lease) => self.import_leases.load(id, lease),
            Item::ImportKeyspace(record) => self.import_keyspace.add(record),
            Item::Lease(id, lease) => self.leases.load(id, lease),
            Item::Keyspace(record) => self.keyspace.add(record),
            Item::IndexedLease(id, lease, index) => self.leases.load(id, Lease { index, ..lease }),
            Item::Admission(admission) => {
                self.admission = Some(Arc::new(admission));
                Ok(())
            }
            Item::AdmissionKms(name) => {
                let admission = self.admission.as_mut().ok_or("a KMS has no admission")?;
                Arc::make_mut(admission).kms = Some(name);
                Ok(())
            }
            Item::QuotaDecision(decision) => {
                self.quota_decision = Some(Arc::new(decision));
                Ok(())
            }
            Item::AnchorRequest(index) => {
                self.anchor_request = index;
                Ok(())
            }
            Item::Volume(name, header) => self.volumes.begin(name, header),
            Item::Object(name, value) => self.volumes.add(name, value),
            Item::LastUndo(step) => {
                self.last_undo = step;
                Ok(())
            }
            Item::KeepsHistory => {
                self.keeps_history = true;
                Ok(())
            }
        }
    }

    fn finish(self) -> Result<Contents, &'static str> {
        let header = self.header.ok_or("the header is missing")?;
        let (keyspace, mut leases) = (self.keyspace.finish()?, self.leases);
        if keyspace.leases_in_use().any(|id| leases.get(id).is_none()) {
            return Err("a key has a lease that does not exist");
        }
        if !(0..GENERATED_ID_MAX).contains(&header.last_generated_id) {
            return Err("the last lease id is out of range");
        }
        leases.last_generated_id = header.last_generated_id;
        let import = match self.import {
            Some(status) => Some(Arc::new(Import {
                status,
                keyspace: self.import_keyspace.finish()?,
                leases: self.import_leases,
            })),
            None => None,
        };
        Ok(Contents {
            import,
            alarm_members: self.alarm_members.into(),
            timeline: Timeline::load(header.samples, keyspace.revision())?,
            keyspace,
            leases,
            quota_bytes: header.quota_bytes,
            auth: self.auth,
            alarm: header.alarm,
            keeps_history: self.keeps_history,
            last_undo: self.last_undo,
            admission: self.admission,
            volumes: self.volumes.finish(),
            quota_decision: self.quota_decision,
            anchor_request: self.anchor_request,
        })
    }
}
