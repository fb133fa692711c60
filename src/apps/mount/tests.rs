//! When calls return, and what is durable then. The tests use a real mount, and a cluster in memory that they can pause.

mod gates;
mod lab;
mod losses;

use crate::commit_on::CommitOn;
use lab::{Lab, until};
use rustix::fs::OFlags;
use rustix::io::Errno;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::process::{Command, Stdio};
use std::thread;
use synod_volume::Access;

#[test]
fn only_calls_that_touch_an_uncommitted_write_wait() {
    let Some(lab) = Lab::new(CommitOn::Write) else {
        return;
    };
    let (busy, idle) = (lab.file("busy", b"old"), lab.file("idle", b"idle"));
    let (mut seen, mut other) = ([0; 3], [0; 4]);
    thread::scope(|scope| {
        let pause = lab.pause();
        let writer = scope.spawn(|| busy.write_all_at(b"new", 0).unwrap());
        until(|| lab.has_pending());
        let reader = scope.spawn(|| busy.read_exact_at(&mut seen, 0).unwrap());
        until(|| lab.served.waiting() == 2);
        idle.read_exact_at(&mut other, 0).unwrap();
        idle.sync_all().unwrap();
        assert!(!writer.is_finished() && !reader.is_finished());
        assert_eq!(lab.durable("busy"), b"old");
        drop(pause);
    });
    assert_eq!((&seen, &other), (b"new", b"idle"));
    assert_eq!(lab.durable("busy"), b"new");
}

#[test]
fn a_stop_fails_waiting_and_later_calls() {
    let Some(lab) = Lab::new(CommitOn::Write) else {
        return;
    };
    let file = lab.file("file", b"old");
    let write = || Errno::from_io_error(&file.write_all_at(b"new", 0).unwrap_err());
    thread::scope(|scope| {
        let _pause = lab.pause();
        let writer = scope.spawn(write);
        until(|| lab.has_pending());
        lab.served.stop();
        assert_eq!([writer.join().unwrap(), write()], [Some(Errno::IO); 2]);
    });
}

#[test]
fn fsync_mode_waits_only_for_syncs() {
    let Some(lab) = Lab::new(CommitOn::Fsync) else {
        return;
    };
    let pause = lab.pause();
    let (_file, other) = (lab.file("file", b"first"), lab.file("other", b""));
    drop(pause);
    other.sync_data().unwrap();
    assert_eq!(lab.durable("file"), b"first");
    for (flags, byte) in [
        (OFlags::DSYNC, 1),
        (OFlags::SYNC, 2),
        (OFlags::SYNC | OFlags::DIRECT, 3),
    ] {
        let mut options = File::options();
        options.write(true).custom_flags(flags.bits().cast_signed());
        let synced = options.open(lab.path("file")).unwrap();
        synced.write_all_at(&[byte; 4096], 0).unwrap();
        assert_eq!(lab.durable("file"), [byte; 4096]);
    }
}

#[test]
fn only_listed_and_marked_folders_are_in_fsync_mode() {
    let Some(lab) = Lab::new(CommitOn::Write) else {
        return;
    };
    lab.served.set_folder_modes(Some(super::FolderModes {
        parent: vec!["all"],
        children: vec![("listed".to_owned(), CommitOn::Fsync)],
        marks: vec!["marks"],
    }));
    for folder in ["all/listed/deep", "all/marked", "all/plain/listed", "marks"] {
        fs::create_dir_all(lab.path(folder)).unwrap();
    }
    lab.file("marks/marked", b"");
    let pause = lab.pause();
    let listed = lab.file("all/listed/deep/file", b"listed");
    lab.file("all/marked/file", b"marked");
    fs::rename(lab.path("all/marked/file"), lab.path("all/marked/seed")).unwrap();
    assert!(lab.has_pending());
    drop(pause);
    listed.sync_all().unwrap();
    assert_eq!(lab.durable("all/listed/deep/file"), b"listed");

    fs::write(lab.path("all/marked/seed"), "last").unwrap();
    fs::remove_file(lab.path("marks/marked")).unwrap();
    assert_eq!(lab.durable("all/marked/seed"), b"last");
    for name in ["all/marked/new", "all/plain/listed/new"] {
        let _open = lab.file(name, b"strict");
        assert_eq!(lab.durable(name), b"strict");
    }
}

#[test]
fn a_redirection_is_recognised_under_another_path() {
    let Some(lab) = Lab::new(CommitOn::Write).filter(|_| rustix::process::geteuid().is_root())
    else {
        writeln!(
            std::io::stderr(),
            "SKIPPED a_redirection_is_recognised_under_another_path: it needs root"
        )
        .unwrap();
        return;
    };
    drop(lab.file("state", b"old"));
    let elsewhere = tempfile::tempdir().unwrap();
    let script = "mount --bind \"$0\" \"$1\"; exec 3> \"$1/state\"; exec 4>&3 3>&-; echo; read it; echo new >&4";
    let mut shell = Command::new("unshare");
    shell
        .args(["--mount", "sh", "-ec", script])
        .args([&lab.path(""), elsewhere.path()]);
    let mut shell = shell
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    BufReader::new(shell.stdout.take().unwrap())
        .read_line(&mut String::new())
        .unwrap();
    assert_eq!(lab.durable("state"), b"old");
    writeln!(shell.stdin.take().unwrap()).unwrap();
    assert!(shell.wait().unwrap().success());
    assert_eq!(lab.durable("state"), b"new\n");
}

#[test]
fn a_truncation_at_open_is_never_durable_alone() {
    for commit_on in [CommitOn::Write, CommitOn::Fsync] {
        let Some(lab) = Lab::new(commit_on) else {
            return;
        };
        let (other, path) = (lab.file("other", b""), lab.path("state"));
        let after_a_commit = || {
            other.write_all_at(b"x", 0).unwrap();
            other.sync_all().unwrap();
            lab.durable("state")
        };
        fs::write(&path, "the old state").unwrap();
        let mut file = File::create(&path).unwrap();
        file.set_permissions(other.metadata().unwrap().permissions())
            .unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"");
        Command::new("true").status().unwrap();
        assert_eq!(after_a_commit(), b"the old state");
        file.write_all(b"new").unwrap();
        // With a low number, it would pass for a shell's duplicate in the last step.
        drop(file);
        assert_eq!(after_a_commit(), b"new");

        let mut shell = Command::new("sh");
        shell
            .args([
                "-c",
                "exec 3> \"$0\"; exec 4>&3 3>&-; echo; read it; echo shell >&4",
            ])
            .arg(&path);
        let mut shell = shell
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        BufReader::new(shell.stdout.take().unwrap())
            .read_line(&mut String::new())
            .unwrap();
        assert_eq!(after_a_commit(), b"new");
        shell.wait().unwrap();
        assert_eq!(after_a_commit(), b"shell\n");

        drop(File::create(&path).unwrap());
        match commit_on {
            CommitOn::Write | CommitOn::Output => assert_eq!(lab.durable("state"), b""),
            CommitOn::Fsync => until(|| after_a_commit().is_empty()),
        }
    }
}

#[test]
fn writes_that_look_like_sqlite_are_committed_by_a_sync_or_a_close() {
    let Some(lab) = Lab::new(CommitOn::Write) else {
        return;
    };
    let database = lab.file("db", b"SQLite format 3\0");
    let _wal = lab.file("db-wal", &[0x37, 0x7f, 0x06, 0x82, 0, 0, 0, 0, 0, 0, 2, 0]);
    let write_page = |byte| {
        let _pause = lab.pause();
        database.write_all_at(&[byte; 512], 512).unwrap();
    };
    write_page(1);
    database.sync_data().unwrap();
    assert_eq!(lab.durable("db")[512..], [1; 512]);
    write_page(2);
    drop(database);
    assert_eq!(lab.durable("db")[512..], [2; 512]);
}

#[test]
fn writers_share_every_commit() {
    const ROUNDS: u64 = 20;
    let Some(lab) = Lab::new(CommitOn::Write) else {
        return;
    };
    let files = Vec::from_iter((0..16).map(|it| lab.file(&it.to_string(), b"")));
    let records = || lab.served.with(|it| it.head().next);
    let before = records();
    thread::scope(|scope| {
        let _pause = lab.pause();
        for file in &files {
            scope.spawn(|| (0..ROUNDS).for_each(|at| file.write_all_at(b"x", at).unwrap()));
        }
        until(|| lab.served.waiting() == files.len());
    });
    assert!(
        records() - before < ROUNDS * 3 / 2,
        "{}",
        records() - before
    );
}

#[test]
fn a_full_volume_refuses_growth_and_frees_deleted_files() {
    let Some(lab) = Lab::new(CommitOn::Fsync) else {
        return;
    };
    let (mut file, _database) = (lab.file("file", b""), lab.file("db", b"SQLite format 3\0"));
    let refusal = (0..1_000).find_map(|_| file.write_all(&[1; 8_192]).err());
    assert_eq!(Errno::from_io_error(&refusal.unwrap()), Some(Errno::NOSPC));
    drop(lab.file("db-journal", &[1; 60_000]));
    file.write_all_at(&[2; 100_000], 0).unwrap();
    file.sync_all().unwrap();
    fs::remove_file(lab.path("file")).unwrap();
    assert!(lab.served.with(|it| it.data_bytes()) > 500_000);
    drop(file);
    until(|| lab.served.with(|it| it.data_bytes()) < 100_000);
}

#[test]
fn the_free_inodes_are_the_files_that_still_fit() {
    let Some(lab) = Lab::new(CommitOn::Fsync) else {
        return;
    };
    let stat = || rustix::fs::statvfs(lab.path("")).unwrap();
    let mut filler = lab.file("filler", b"");
    while stat().f_ffree > 100 {
        filler.write_all(&[1; 8_192]).unwrap();
    }
    let free = stat().f_ffree;
    let created =
        (0..1_000).take_while(|it| File::create_new(lab.path(&format!("{it:016}"))).is_ok());
    assert!((free..=free + 1).contains(&(created.count() as u64)));
    assert_eq!(stat().f_ffree, 0);
    assert!(stat().f_files > free);
}

#[test]
fn a_file_can_reserve_what_df_shows_and_asking_for_more_is_no_full_volume() {
    let Some(lab) = Lab::new(CommitOn::Fsync) else {
        return;
    };
    let file = lab.file("file", b"");
    let space = rustix::fs::fstatvfs(&file).unwrap();
    let free_bytes = space.f_bavail * space.f_frsize;
    let reserve = |len| rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, len);
    assert_eq!(reserve(2 * free_bytes), Err(Errno::NOSPC));
    assert!(!lab.served.state(|it| it.has_warned_of_full_volume()));
    assert_eq!(reserve(free_bytes), Ok(()));
}
