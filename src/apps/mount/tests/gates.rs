//! Which calls return early behind an output gate.

use super::lab::{Lab, until};
use crate::{CommitOn, FolderModes, GateRules, OutputGate};
use std::fs::{self, File};
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use synod_volume::{Access, Op};

/// Holds the output of every thread that is not named [`OUTSIDE`].
#[derive(Default)]
struct Gate {
    rules: GateRules,
    awaited: AtomicU64,
    has_clients: AtomicBool,
}

const OUTSIDE: &str = "outside";

impl OutputGate for Gate {
    fn rules(&self) -> GateRules {
        self.rules
    }

    fn holds_output_of(&self, thread: u32) -> bool {
        fs::read_to_string(format!("/proc/{thread}/comm")).is_ok_and(|it| it.trim() != OUTSIDE)
    }

    fn has_clients(&self) -> bool {
        self.has_clients.load(Ordering::SeqCst)
    }

    fn hold_until(&self, op: Op) {
        self.awaited.fetch_max(op.0, Ordering::SeqCst);
    }

    fn release_up_to(&self, _: Op) {}

    fn close(&self) {}
}

impl Gate {
    fn awaited(&self) -> Op {
        Op(self.awaited.load(Ordering::SeqCst))
    }
}

fn gated(syncs_wait: bool, is_private: bool) -> Option<(Lab, Arc<Gate>)> {
    let (lab, mut gate) = (Lab::with_bucket(CommitOn::Output)?, Gate::default());
    gate.rules = GateRules {
        syncs_wait,
        is_private,
    };
    let gate = Arc::new(gate);
    lab.served.set_output_gate(gate.clone());
    Some((lab, gate))
}

/// Whether the work waits while no commit ends.
fn waits(lab: &Lab, thread_name: &str, before: impl FnOnce(), work: impl FnOnce() + Send) -> bool {
    thread::scope(|scope| {
        let _pause = lab.pause();
        before();
        let thread = thread::Builder::new().name(thread_name.to_owned());
        let caller = thread.spawn_scoped(scope, work).unwrap();
        until(|| caller.is_finished() || lab.served.waiting() > 0);
        lab.served.waiting() > 0
    })
}

#[test]
fn a_change_holds_output_and_commits_once_output_asks_for_it() {
    let Some((lab, gate)) = gated(true, true) else {
        return;
    };
    fs::write(lab.path("file"), "first").unwrap();
    assert_eq!(fs::read(lab.path("file")).unwrap(), b"first");
    fs::write(lab.path("file"), "second").unwrap();
    assert_eq!(fs::read(lab.path("file")).unwrap(), b"second");
    assert_eq!(gate.awaited(), lab.served.with(|it| it.last()));
    assert!(!lab.served.with(|it| it.wants_commit()));
    lab.served.request_for_output(gate.awaited());
    until(|| !lab.has_pending());
    assert_eq!(lab.durable("file"), b"second");
}

#[test]
fn a_sync_waits_only_if_the_rules_say_so() {
    for syncs_wait in [true, false] {
        let Some((lab, _)) = gated(syncs_wait, true) else {
            return;
        };
        let (file, mut options) = (lab.file("file", b"data"), File::options());
        assert_eq!(
            waits(&lab, "", || (), || file.sync_data().unwrap()),
            syncs_wait
        );
        std::os::unix::fs::OpenOptionsExt::custom_flags(
            &mut options,
            rustix::fs::OFlags::DSYNC.bits().cast_signed(),
        );
        let mut synced = options.write(true).open(lab.path("file")).unwrap();
        assert_eq!(
            waits(&lab, "", || (), || synced.write_all(b"new").unwrap()),
            syncs_wait
        );
    }
}

#[test]
fn each_folder_keeps_its_own_mode_behind_the_gate() {
    let Some((lab, gate)) = gated(true, true) else {
        return;
    };
    let modes = [("db", CommitOn::Fsync), ("keys", CommitOn::Write)];
    modes
        .iter()
        .for_each(|it| fs::create_dir(lab.path(it.0)).unwrap());
    lab.served.set_folder_modes(Some(FolderModes {
        parent: Vec::new(),
        children: modes.map(|(name, mode)| (name.to_owned(), mode)).into(),
        marks: vec!["marks"],
    }));
    let before = gate.awaited();
    for (name, expected) in [("db/file", false), ("keys/file", true)] {
        assert_eq!(
            waits(&lab, "", || (), || drop(lab.file(name, b"data"))),
            expected
        );
    }
    assert_eq!(gate.awaited(), before);
}

#[test]
fn a_large_backlog_stops_its_writer_and_not_the_clients() {
    for has_clients in [true, false] {
        let Some((lab, gate)) = gated(true, true) else {
            return;
        };
        gate.has_clients.store(has_clients, Ordering::SeqCst);
        let write = || drop(lab.file("large", &vec![1; 5 << 18]));
        assert_eq!(waits(&lab, "", || (), write), has_clients);
    }
}

#[test]
fn a_process_outside_the_gate_finds_no_uncommitted_name_in_the_kernels_cache() {
    let Some((lab, _)) = gated(false, false) else {
        return;
    };
    let (file, link) = (lab.path("file"), lab.path("link"));
    let exists = |path| rustix::fs::access(path, rustix::fs::Access::EXISTS).is_ok();
    let create = || assert!(File::create(&file).is_ok() && exists(&file));
    assert!(waits(&lab, OUTSIDE, create, || assert!(exists(&file))));
    let add_link = || std::os::unix::fs::symlink("file", &link).unwrap();
    assert!(waits(&lab, OUTSIDE, add_link, || drop(
        link.read_link().unwrap()
    )));
    let remove = || assert!(fs::remove_file(&link).is_ok() && !exists(&link));
    assert!(waits(&lab, OUTSIDE, remove, || assert!(!exists(&link))));
    assert!(waits(
        &lab,
        "",
        || assert!(exists(&file)),
        || fs::rename(&file, &link).unwrap()
    ));
}
