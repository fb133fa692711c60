//! Reads and exports while a pack is unreadable.

use super::lab::{Lab, until};
use crate::commit_on::CommitOn;
use crate::export;
use rustix::io::Errno;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;
use synod_volume::{Access, BLOCK_BYTES};

fn waiting(lab: &Lab) -> usize {
    lab.served.waiting_reads(Duration::ZERO).count
}

fn has_failed(lab: &Lab) -> bool {
    !lab.served.waiting_reads(Duration::ZERO).packs.is_empty()
}

fn cat(lab: &Lab, name: &str) -> Child {
    Command::new("cat")
        .arg(lab.path(name))
        .stdout(Stdio::piped())
        .spawn()
        .unwrap()
}

#[test]
fn many_reads_wait_for_a_pack_while_others_go_on() {
    for commit_on in [CommitOn::Write, CommitOn::Fsync] {
        let Some(lab) = Lab::with_bucket(commit_on) else {
            return;
        };
        let names = Vec::from_iter((0..100).map(|it| it.to_string()));
        names.iter().for_each(|it| drop(lab.file(it, b"data")));
        let pack = lab.checkpoint();
        lab.file("other", b"other");
        lab.checkpoint();
        let good = lab.packs().remove(&pack).unwrap();
        let paths = names.iter().map(|it| lab.path(it));
        let readers = Vec::from_iter(paths.map(|it| thread::spawn(|| fs::read(it))));
        until(|| waiting(&lab) == names.len() && has_failed(&lab));
        assert_eq!(
            lab.served.waiting_reads(Duration::ZERO).packs,
            [pack].into()
        );
        assert_eq!(fs::read(lab.path("other")).unwrap(), b"other");
        lab.packs().insert(pack, good);
        for reader in readers {
            assert_eq!(reader.join().unwrap().unwrap(), b"data");
        }
    }
}

#[test]
fn killing_a_waiting_reader_does_not_fail_another() {
    for commit_on in [CommitOn::Write, CommitOn::Fsync] {
        let Some(lab) = Lab::with_bucket(commit_on) else {
            return;
        };
        lab.file("file", b"data");
        let pack = lab.checkpoint();
        let good = lab.packs().insert(pack, vec![0; 4096].into()).unwrap();
        let mut killed = cat(&lab, "file");
        until(|| has_failed(&lab));
        let (first_failed, other) = (std::time::Instant::now(), cat(&lab, "file"));
        killed.kill().unwrap();
        until(|| killed.try_wait().unwrap().is_some());
        until(|| lab.served.waiting_reads(first_failed.elapsed()).count == 0 && has_failed(&lab));
        lab.packs().insert(pack, good);
        assert_eq!(other.wait_with_output().unwrap().stdout, b"data");
    }
}

#[test]
fn a_waiting_read_ends_with_an_overwrite_or_an_accepted_loss() {
    let Some(lab) = Lab::with_bucket(CommitOn::Write) else {
        return;
    };
    let (replaced, _lost) = (lab.file("replaced", b"old"), lab.file("lost", b"old"));
    let pack = lab.checkpoint();
    lab.packs().remove(&pack);
    let [first, second] = ["replaced", "lost"]
        .map(|it| lab.path(it))
        .map(|it| thread::spawn(|| fs::read(it)));
    until(|| waiting(&lab) == 2 && has_failed(&lab));
    replaced.write_all_at(b"new", 0).unwrap();
    until(|| first.is_finished());
    assert_eq!(first.join().unwrap().unwrap(), b"new");
    assert!(!second.is_finished());
    lab.served.with(|it| it.accept_loss([pack].into()));
    lab.snapshot();
    until(|| second.is_finished());
    assert_eq!(
        Errno::from_io_error(&second.join().unwrap().unwrap_err()),
        Some(Errno::IO)
    );
}

#[test]
fn an_export_saves_what_is_readable_and_lists_the_rest() {
    let Some(lab) = Lab::with_bucket(CommitOn::Fsync) else {
        return;
    };
    let file: File = lab.file("damaged", &[1; 2 * BLOCK_BYTES as usize]);
    fs::hard_link(lab.path("damaged"), lab.path("link")).unwrap();
    let pack = lab.checkpoint();
    file.write_all_at(b"end", 2 * BLOCK_BYTES).unwrap();
    lab.file("whole", b"whole");
    lab.file("INCOMPLETE", b"");
    let run = || {
        let dir = tempfile::tempdir().unwrap();
        let result = lab
            .served
            .with(|it| export(it, &*lab.served.bucket, dir.path()));
        let mut names = Vec::from_iter(
            dir.path()
                .read_dir()
                .unwrap()
                .map(|it| it.unwrap().file_name()),
        );
        names.sort();
        (dir, result, names)
    };
    let (_, result, names) = run();
    result.unwrap();
    assert_eq!(names, ["INCOMPLETE", "damaged", "link", "whole"]);

    lab.packs().remove(&pack);
    let (dir, result, names) = run();
    assert_eq!(result.unwrap_err().kind(), ErrorKind::InvalidData);
    assert_eq!(names, ["INCOMPLETE", "INCOMPLETE_", "whole"]);
    let read = |name| fs::read_to_string(dir.path().join(name)).unwrap();
    assert_eq!(read("whole"), "whole");
    assert_eq!(
        read("INCOMPLETE_/2.partial"),
        "\0".repeat(2 * BLOCK_BYTES as usize) + "end"
    );
    for fact in ["/damaged", "/link", "0 to 32767", &pack.to_string()] {
        assert!(read("INCOMPLETE_/list.txt").contains(fact), "{fact}");
    }
}
