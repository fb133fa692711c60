//! The file operations, on a tree in memory.

use super::attributes::{ACCESS_ACL, CAPABILITY};
use super::*;
use crate::item::{BLOCK_BYTES, Kind, ROOT};
use bytes::Bytes;

const GROUP: u32 = 100;

/// A member of this group only.
struct Member(u32);

impl Caller for Member {
    fn acts_for_group(&self, gid: u32) -> bool {
        gid == self.0
    }
}

/// Each operation takes a second.
struct Files {
    tree: Tree,
    now: Time,
}

impl Files {
    fn new() -> Self {
        let (mut tree, now) = (Tree::default(), Time::default());
        let root = Inode {
            kind: Kind::Directory,
            mode: 0o755,
            uid: 0,
            gid: 0,
            links: 2,
            size: 0,
            allocated_bytes: 0,
            accessed: now,
            modified: now,
            changed: now,
        };
        tree.apply(&Change::Inode(ROOT, Some(root)));
        Self { tree, now }
    }

    fn run<T>(
        &mut self,
        work: impl FnOnce(&mut Operation) -> Result<T, Errno>,
    ) -> Result<T, Errno> {
        self.now.seconds += 1;
        let mut operation = Operation::new(&self.tree, self.now);
        let value = work(&mut operation)?;
        let changes = operation.finish();
        changes.iter().for_each(|it| self.tree.apply(it));
        Ok(value)
    }

    fn create(&mut self, parent: Ino, name: &[u8], kind: Kind, mode: u16) -> Ino {
        let new = New {
            kind,
            mode,
            umask: 0o022,
            uid: 1,
            gid: GROUP,
        };
        self.run(|it| it.create(parent, name, new)).unwrap()
    }

    fn set(&mut self, ino: Ino, name: &[u8], value: &[u8]) {
        self.run(|it| it.set_attribute(ino, (name, value), Condition::None, &Member(GROUP)))
            .unwrap();
    }

    fn update(&mut self, ino: Ino, edit: impl FnOnce(&mut Update)) {
        let mut update = Update::default();
        edit(&mut update);
        self.run(|it| it.update(ino, update)).unwrap();
    }

    fn inode(&self, ino: Ino) -> Inode {
        self.tree.inode(ino).unwrap()
    }
}

/// With all permissions for user 7 and for the owning group.
fn acl(owner: u8, mask: u8, others: u8) -> Bytes {
    let entries = [(1, owner), (2, 7), (4, 7), (0x10, mask), (0x20, others)];
    let entries = entries.map(|(tag, permissions)| [tag, 0, permissions, 0, 7, 0, 0, 0]);
    [&[2, 0, 0, 0], entries.as_flattened()].concat().into()
}

#[test]
fn link_counts_follow_renames_and_exchanges() {
    let mut files = Files::new();
    let a = files.create(ROOT, b"a", Kind::Directory, 0o777);
    let b = files.create(a, b"b", Kind::Directory, 0o777);
    let c = files.create(ROOT, b"c", Kind::Directory, 0o777);
    let file = files.create(ROOT, b"file", Kind::File, 0o666);
    let links = |files: &Files| [ROOT, a, b, c, file].map(|it| files.inode(it).links);
    assert_eq!(links(&files), [4, 3, 2, 2, 1]);

    files
        .run(|it| it.rename((a, b"b"), (ROOT, b"file"), Rename::Exchange))
        .unwrap();
    assert_eq!(links(&files), [5, 2, 2, 2, 1]);
    assert_eq!(files.tree.lookup(a, b"b"), Some(file));
    files
        .run(|it| it.rename((ROOT, b"file"), (ROOT, b"c"), Rename::Replace))
        .unwrap();
    assert_eq!(links(&files), [4, 2, 2, 0, 1]);
    files.run(|it| it.link(file, b, b"again")).unwrap();
    files
        .run(|it| it.rename((a, b"b"), (b, b"again"), Rename::Replace))
        .unwrap();
    assert_eq!(links(&files), [4, 2, 2, 0, 2]);
    files.run(|it| it.unlink(a, b"b")).unwrap();
    files.run(|it| it.remove_directory(ROOT, b"a")).unwrap();
    assert_eq!(links(&files), [3, 0, 2, 0, 1]);
}

#[test]
fn renames_that_would_lose_files_are_refused() {
    let mut files = Files::new();
    let full = files.create(ROOT, b"full", Kind::Directory, 0o777);
    files.create(full, b"pipe", Kind::Pipe, 0o666);
    files.create(ROOT, b"empty", Kind::Directory, 0o777);
    files.create(ROOT, b"file", Kind::File, 0o666);
    let long = "x".repeat(NAME_BYTES_MAX + 1);
    for (from, to, how, why) in [
        ("empty", "full", Rename::Replace, Errno::NotEmpty),
        ("empty", "file", Rename::Replace, Errno::NotDirectory),
        ("file", "empty", Rename::Replace, Errno::IsDirectory),
        ("full", "empty", Rename::NoReplace, Errno::Exists),
        ("file", "missing", Rename::Exchange, Errno::NotFound),
        ("file", &long, Rename::Replace, Errno::NameTooLong),
    ] {
        let result = files.run(|it| it.rename((ROOT, from.as_bytes()), (ROOT, to.as_bytes()), how));
        assert_eq!(result, Err(why), "{from} to {to}");
    }
}

#[test]
fn a_default_acl_replaces_the_umask() {
    let mut files = Files::new();
    let plain = files.create(ROOT, b"plain", Kind::File, 0o666);
    assert_eq!(files.inode(plain).mode, 0o644);

    files.set(ROOT, DEFAULT_ACL, &acl(7, 7, 1));
    let file = files.create(ROOT, b"file", Kind::File, 0o666);
    assert_eq!(files.inode(file).mode, 0o660);
    assert_eq!(attribute(&files.tree, file, ACCESS_ACL), Ok(acl(6, 6, 0)));
    assert_eq!(
        attribute(&files.tree, file, DEFAULT_ACL),
        Err(Errno::NoAttribute)
    );
    let folder = files.create(ROOT, b"folder", Kind::Directory, 0o777);
    assert_eq!(
        attribute(&files.tree, folder, DEFAULT_ACL),
        Ok(acl(7, 7, 1))
    );

    let link = files.create(ROOT, b"link", Kind::Symlink, 0o777);
    files.run(|it| it.set_target(link, b"file")).unwrap();
    assert_eq!((files.inode(link).mode, files.inode(link).size), (0o777, 4));
    assert_eq!(attribute_names(&files.tree, link).count(), 0);
}

#[test]
fn the_mode_and_the_access_acl_mirror_each_other() {
    let mut files = Files::new();
    let file = files.create(ROOT, b"file", Kind::File, 0o2600);
    files.set(file, ACCESS_ACL, &acl(7, 5, 4));
    assert_eq!(files.inode(file).mode, 0o2754);
    files.update(file, |it| it.mode = Some(0o2610));
    assert_eq!(attribute(&files.tree, file, ACCESS_ACL), Ok(acl(6, 1, 0)));

    let whole = acl(4, 0, 4);
    let minimal = [&whole[..12], &whole[20..28], &whole[36..]].concat();
    let mut set = |value: &[u8]| {
        files.run(|it| it.set_attribute(file, (ACCESS_ACL, value), Condition::None, &Member(0)))
    };
    assert_eq!(set(&minimal[..20]), Err(Errno::Invalid));
    assert_eq!(set(&minimal), Ok(()));
    assert_eq!(files.inode(file).mode, 0o474);
    assert_eq!(attribute_names(&files.tree, file).count(), 0);
}

#[test]
fn a_changed_file_loses_its_privileges() {
    let mut files = Files::new();
    let file = files.create(ROOT, b"file", Kind::File, 0o755);
    for (before, group, after) in [
        (0o6755, GROUP, 0o755),
        (0o6745, GROUP, 0o2745),
        (0o2745, 0, 0o745),
    ] {
        files.update(file, |it| it.mode = Some(before));
        files
            .run(|it| it.drop_set_id(file, &Member(group)))
            .unwrap();
        assert_eq!(files.inode(file).mode, after);
    }
    files.set(file, CAPABILITY, b"x");
    files.run(|it| it.write(file, 0, "x".into())).unwrap();
    assert_eq!(attribute_names(&files.tree, file).count(), 0);
    files.set(file, CAPABILITY, b"x");
    files.update(file, |it| it.uid = Some(2));
    assert_eq!(attribute_names(&files.tree, file).count(), 0);
}

#[test]
fn a_setgid_directory_passes_on_its_group() {
    let mut files = Files::new();
    files.update(ROOT, |it| it.mode = Some(0o2777));
    let folder = files.create(ROOT, b"folder", Kind::Directory, 0o777);
    let file = files.create(folder, b"file", Kind::File, 0o666);
    let found = [folder, file].map(|it| (files.inode(it).gid, files.inode(it).mode));
    assert_eq!(found, [(0, 0o2755), (0, 0o644)]);
}

#[test]
fn holes_take_no_space_and_can_be_found() {
    const B: u64 = BLOCK_BYTES;
    let mut files = Files::new();
    let file = files.create(ROOT, b"file", Kind::File, 0o666);
    for (first, count, how, size, allocated) in [
        (1, 4, Allocation::Reserve { keeps_size: false }, 5, 4),
        (2, 1, Allocation::PunchHole, 5, 3),
        (7, 1, Allocation::Reserve { keeps_size: true }, 5, 4),
        (5, 1, Allocation::Zero { keeps_size: false }, 6, 5),
    ] {
        files
            .run(|it| it.allocate(file, first * B, count * B, how))
            .unwrap();
        let inode = files.inode(file);
        assert_eq!(
            (inode.size, inode.allocated_bytes),
            (size * B, allocated * B)
        );
    }
    let offsets = [0, B + 1, 2 * B, 3 * B, 6 * B];
    let data = offsets.map(|it| seek_data(&files.tree, file, it).ok());
    assert_eq!(data, [Some(B), Some(B + 1), Some(3 * B), Some(3 * B), None]);
    let holes = offsets.map(|it| seek_hole(&files.tree, file, it).ok());
    assert_eq!(
        holes,
        [Some(0), Some(2 * B), Some(2 * B), Some(6 * B), None]
    );

    files.update(file, |it| it.size = Some(B + 1));
    assert_eq!(files.inode(file).allocated_bytes, 1);
    let beyond = files.run(|it| it.write(file, FILE_BYTES_MAX, "x".into()));
    assert_eq!(beyond, Err(Errno::TooLarge));
}

#[test]
fn each_call_sets_its_own_timestamps() {
    let mut files = Files::new();
    let file = files.create(ROOT, b"file", Kind::File, 0o666);
    let times = |it: Inode| [it.accessed, it.modified, it.changed].map(|it| it.seconds);
    files.run(|it| it.write(file, 0, "x".into())).unwrap();
    files.run(|it| it.link(file, ROOT, b"again")).unwrap();
    assert_eq!(times(files.inode(file)), [1, 2, 3]);
    assert_eq!(times(files.inode(ROOT)), [0, 3, 3]);
    files.update(file, |it| it.accessed = Some(Time::default()));
    assert_eq!(times(files.inode(file)), [0, 2, 4]);
}
