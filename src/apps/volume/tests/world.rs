//! The machines of two clusters that share a bucket, in a random order of steps. The second cluster mostly runs drills.
//!
//! A version that a copy has acknowledged must be an ancestor of all later ones, unless the owner or the options have
//! accepted its loss. The oracle checks what becomes of the data that was left behind.

mod faults;
mod running;
mod starts;

use crate::files::Files;
use crate::host::Disk;
use crate::oracle::Oracle;
use crate::platform::{DAY_S, Faults, Shared};
use crate::versions::Versions;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::sync::Arc;
use synod_volume::*;

const MACHINES: usize = 3;

/// How often each kind of event has happened.
pub(crate) type Events = BTreeMap<&'static str, u32>;

/// The machines of one cluster.
#[derive(Default)]
struct Site {
    /// Earlier versions were written before this cluster existed.
    first_version: usize,
    disks: [Disk; MACHINES],
    standbys: [Option<Follower>; MACHINES],
    /// Oldest first.
    copies: Vec<running::Copy>,
    acknowledged: usize,
    /// The cluster may have been given damaged data, by a fault or by the owner.
    may_be_damaged: bool,
    /// Saved copies that a host can bring back.
    replays: Vec<Arc<Saved>>,
    bucket_copy: Option<faults::BucketCopy>,
}

pub(crate) struct World {
    pub platform: Shared,
    settings: Settings,
    rules: Rules,
    quota_bytes: u64,
    /// The chance that a disaster strikes when it is drawn. Garbage is collected mostly in calm times.
    disasters: f64,
    rng: StdRng,
    oracle: Oracle,
    sites: [Site; 2],
    /// How many versions existed at the owner's last signature.
    signed_versions: usize,
    /// The site and machine whose guard waits within a step, while others go on.
    waiting: Option<(usize, usize)>,
    events: Events,
    /// It is printed after a failure.
    trace: Vec<String>,
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!(
                "{:?}\n{:?}\n{}",
                self.settings,
                self.rules,
                self.trace.join("\n")
            );
        }
    }
}

impl World {
    pub(crate) fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(!seed);
        let has_bucket = !seed.is_multiple_of(4);
        let mut settings = Settings::new(has_bucket, Retention::defaults(has_bucket));
        (settings.pack_bytes, settings.checkpoint_bytes) = (48 << 10, 200 << 10);
        settings.options = RetentionOptions {
            interval_s: Some(900),
            recent: Some(rng.random_range(0..3)),
            daily: Some(rng.random_range(0..2)),
            garbage_s: Some([10, 10, 1_000][rng.random_range(0..3)]),
        };
        let quota_bytes = [3 << 20, 2200 << 10][rng.random_range(0..2)];
        let platform = Shared::new(seed, quota_bytes);
        platform.get().faults = Faults {
            crashes: 0.003,
            wrong_cache: 0.2,
            wrong_bucket: if seed.is_multiple_of(5) { 0.01 } else { 0.0 },
            wrong_node: if seed.is_multiple_of(3) { 0.2 } else { 0.0 },
            refused_deletes: 0.03,
            silence: 0.02,
            unknown_backups: 0.1,
        };
        let sites: [Site; 2] = Default::default();
        // Large files fill packs and quotas, but take most of the time.
        let files = if seed % 16 < 2 {
            Files::large()
        } else {
            Files::small()
        };
        let versions = Versions::new(&platform, settings, files);
        Self {
            oracle: Oracle::new(
                &platform,
                versions,
                sites.each_ref().map(|it| it.disks.to_vec()),
            ),
            rules: Rules {
                max_cold_starts: rng.random_bool(0.65).then_some(0),
                accepted_recovery: 0,
            },
            disasters: [0.2, 0.6, 1.0][rng.random_range(0..3)],
            platform,
            settings,
            quota_bytes,
            rng,
            sites,
            signed_versions: 0,
            waiting: None,
            events: Events::new(),
            trace: Vec::new(),
        }
    }

    /// Gives each operation a record of its own, so that most commits have a backlog.
    pub(crate) fn split_records(&mut self, can_stage: bool) {
        self.settings.record_bytes = 1;
        self.platform.get().can_stage = can_stage;
    }

    fn count(&mut self, event: &'static str) {
        *self.events.entry(event).or_default() += 1;
        self.trace.push(format!("  {event}"));
    }

    fn log(&mut self, site: usize, text: &str) {
        let platform = self.platform.get();
        let (note, time) = (platform.clusters[site].disks.view.note(), platform.elapsed);
        let (guard, cluster) = (time.guard_s / DAY_S, time.cluster_s / DAY_S);
        self.trace.push(format!(
            "day {guard}/{cluster}, site {site} ({:02x} {:?} {}): {text}",
            note.volume[0], note.state, note.head.next
        ));
    }

    pub(crate) fn step(&mut self) {
        let site = usize::from(self.settings.has_bucket && self.rng.random_bool(0.1));
        match self.rng.random_range(0..1000) {
            0..12 => self.start(site),
            12..20 => self.follow(site),
            20..45 => self.platform.get().deliver(),
            45..115 => self.disturb(site),
            115..123 => self.verify(site),
            123..500 if self.sites[site].copies.is_empty() => self.start(site),
            _ => self.run(site),
        }
        self.check_step();
    }

    fn check_step(&mut self) {
        if self.settings.has_bucket {
            self.oracle.check_step();
        }
    }

    /// Sometimes lets the world go on while a guard waits for an answer.
    fn wait(&mut self, site: usize, machine: usize) {
        if self.waiting.is_none() && self.rng.random_bool(0.06) {
            self.check_step();
            self.count("slow request");
            self.waiting = Some((site, machine));
            (0..self.rng.random_range(1..40)).for_each(|_| self.step());
            self.waiting = None;
            self.count("slow answer");
        }
    }

    fn acknowledge(&mut self, site: usize, version: usize) {
        let last = std::mem::replace(&mut self.sites[site].acknowledged, version);
        assert!(
            self.oracle.versions.contains(version, last),
            "an acknowledged write is lost"
        );
    }

    fn note(&self, site: usize) -> Note {
        self.platform.get().clusters[site].disks.view.note()
    }

    fn is_whole(&mut self, site: usize) -> bool {
        let data = self.oracle.cluster_data(site);
        data.is_some_and(|it| it.is_whole_with_snapshots(|id| self.platform.get().keeps(id)))
    }

    /// The cluster and each of its snapshots hold a whole version.
    fn verify(&mut self, site: usize) {
        if self.note(site).state == State::Ready {
            assert!(
                self.is_whole(site) || self.sites[site].may_be_damaged,
                "a needed pack is gone"
            );
            self.check_replay(site);
        }
    }

    /// Ends all faults, and checks that the volume starts and that all garbage goes in the end.
    pub(crate) fn finish(mut self) -> Events {
        self.count("end of faults");
        (0..2).for_each(|site| self.verify(site));
        self.platform.get().faults = Faults::default();
        while !self.platform.get().delayed.is_empty() {
            self.platform.get().deliver();
            self.check_step();
        }
        self.platform.get().hidden.clear();
        self.platform.get().clusters[0].backups.clear();
        (self.settings.options.recent, self.settings.options.daily) = (Some(0), Some(0));
        let (mut writer, volume) = self.start_last();
        let old = Vec::from_iter(self.platform.get().objects());
        for days in [0, 0, 29, 2, 31] {
            self.check_step();
            self.platform.get().pass(days * DAY_S);
            self.log(0, "checkpoint");
            upkeep::checkpoint(&volume, writer.ports()).unwrap();
            writer.flush(&volume).unwrap();
            assert_eq!(upkeep::collect(&volume, writer.ports()), Ok(true));
        }
        self.check_step();
        self.verify(0);
        if let Some(data) = self.oracle.cluster_data(0) {
            let is_needed = |id| matches!(id, ObjectId::Pack(id) if data.packs.contains(&id));
            let mut garbage = old
                .into_iter()
                .filter(|it| it.volume() == data.volume && !is_needed(*it));
            assert_eq!(
                garbage.find(|it| self.platform.get().keeps(*it)),
                None,
                "garbage stays"
            );
        }
        self.events.insert("staged", self.platform.get().staged);
        self.events.insert("expired", self.oracle.expired);
        std::mem::take(&mut self.events)
    }
}
