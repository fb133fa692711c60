//! What guard needs to run in an image that was not built for it: a copy of its binary, and the image's own user.

use crate::failure::{Exit, Failure};
use anyhow::{Context, Result};
use rustix::fs::{FileType, Gid, Uid};
use rustix::{process, thread};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;

/// Replaces `path` with the running binary, and removes the copies of other releases beside it.
pub fn install(path: &Path) -> Result<()> {
    let copy = || -> io::Result<()> {
        let folder = std::path::absolute(path)?.with_file_name("");
        for entry in fs::read_dir(&folder)? {
            let entry = entry?;
            let name = entry.file_name();
            let id = name.to_str().and_then(|it| it.strip_prefix("synod-"));
            if id.is_some_and(|it| it.len() == 16 && hex::decode(it).is_ok()) {
                fs::remove_file(entry.path())?;
            }
        }
        // A container that Docker restarts meanwhile finds a whole binary, or none.
        let new = folder.join(".synod-new");
        fs::remove_file(&new).or_else(|why| match why.kind() {
            ErrorKind::NotFound => Ok(()),
            _ => Err(why),
        })?;
        let mut file = File::create_new(&new)?;
        io::copy(&mut File::open("/proc/self/exe")?, &mut file)?;
        file.set_permissions(fs::Permissions::from_mode(0o555))?;
        file.sync_all()?;
        drop(file);
        fs::rename(&new, path)?;
        File::open(folder)?.sync_all()
    };
    copy().with_context(|| format!("cannot copy Synod to {}", path.display()))
}

/// Does what Docker does for `user`, and then runs the program. It returns only on failure.
pub fn run_as(user: &str, words: &[OsString]) -> Result<u8, Failure> {
    let (program, arguments) = words.split_first().context("no program")?;
    // A static binary cannot load NSS modules, and Docker reads only these files too.
    let read = |path| String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
    let (passwd, groups) = (read("/etc/passwd"), read("/etc/group"));
    let account = Account::find(user, &passwd, &groups)?;
    let mut command = std::process::Command::new(program);
    // Docker has set root's home, unless the image or the service names one.
    let root = Account::find("0", &passwd, &groups)?;
    if std::env::var_os("HOME").is_none_or(|it| it == root.home.as_str()) {
        command.env("HOME", &account.home);
    }
    account.enter(&root).with_context(|| {
        format!("cannot change to the user {user}. The container needs the capabilities SETUID and SETGID")
    })?;
    let why = command.args(arguments).exec();
    let exit = match why.kind() {
        ErrorKind::NotFound => Exit::NotFound,
        _ => Exit::NotExecutable,
    };
    Err(exit.with(format!(
        "cannot run {}: {why}. Check its path and mode.",
        program.display()
    )))
}

#[derive(Debug, PartialEq, Eq)]
struct Account {
    uid: u32,
    gid: u32,
    groups: Vec<u32>,
    home: String,
}

/// The largest number means "no change" to the kernel.
fn id(text: &str) -> Option<u32> {
    text.parse().ok().filter(|it| *it != u32::MAX)
}

fn rows(file: &str, fields: usize) -> impl Iterator<Item = Vec<&str>> {
    let rows = file
        .lines()
        .map(|line| Vec::from_iter(line.trim().split(':')));
    rows.filter(move |row| row.len() >= fields)
}

impl Account {
    /// `spec` is `USER` or `USER:GROUP`, each a name or a number.
    fn find(spec: &str, passwd: &str, groups: &str) -> Result<Self> {
        let (user, group) = spec.split_once(':').unwrap_or((spec, ""));
        let row = rows(passwd, 6).find(|row| row[usize::from(id(user).is_some()) * 2] == user);
        let uid = id(user).or_else(|| id(row.as_ref()?[2]));
        let uid = uid.with_context(|| format!("the image has no user {user}. Correct `user`"))?;
        let gid = match group {
            "" => row.as_ref().map_or(Some(0), |row| id(row[3])),
            _ => id(group).or_else(|| id(rows(groups, 3).find(|it| it[0] == group)?[2])),
        };
        let name = row.as_ref().filter(|_| group.is_empty()).map(|row| row[0]);
        let joined =
            rows(groups, 4).filter(|it| it[3].split(',').any(|member| Some(member) == name));
        Ok(Self {
            uid,
            gid: gid.with_context(|| format!("the image has no group {group}. Correct `user`"))?,
            groups: joined.filter_map(|it| id(it[2])).collect(),
            home: row.as_ref().map_or("/", |row| row[5]).to_owned(),
        })
    }

    /// Changes only this thread, which is the one that `exec` keeps.
    fn enter(&self, root: &Self) -> io::Result<()> {
        let (uid, gid) = (Uid::from_raw(self.uid), Gid::from_raw(self.gid));
        // Programs open /dev/stdout again, which needs the pipe's permission.
        for stream in [
            io::stdin().as_fd(),
            io::stdout().as_fd(),
            io::stderr().as_fd(),
        ] {
            if FileType::from_raw_mode(rustix::fs::fstat(stream)?.st_mode) == FileType::Fifo {
                // It fails without the capability CHOWN, and most programs do not need it.
                let _ = rustix::fs::fchown(stream, Some(uid), None);
            }
        }
        // What is left came from `group_add`.
        let mut groups = process::getgroups()?;
        groups.retain(|it| it.as_raw() != root.gid && !root.groups.contains(&it.as_raw()));
        groups.extend(self.groups.iter().map(|it| Gid::from_raw(*it)).chain([gid]));
        // A change of the user clears this signal, and a dead parent would not send it again.
        let (signal, parent) = (process::parent_process_death_signal()?, process::getppid());
        thread::set_thread_groups(&groups)?;
        thread::set_thread_res_gid(gid, gid, gid)?;
        thread::set_thread_res_uid(uid, uid, uid)?;
        process::set_parent_process_death_signal(signal)?;
        match process::getppid() == parent {
            true => Ok(()),
            false => Err(io::Error::other("guard has ended")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_and_groups_are_found_as_docker_finds_them() {
        let passwd = "root:x:0:0::/admin:/bin/sh\n\nredis:x:999:998::/data:/bin/sh\n";
        let groups = "root:x:0:\nredis:x:998:\ntls:x:5:other,redis\n";
        let find = |spec| {
            let it = Account::find(spec, passwd, groups).ok()?;
            Some(format!("{} {} {:?} {}", it.uid, it.gid, it.groups, it.home))
        };
        for (spec, expected) in [
            ("redis", Some("999 998 [5] /data")),
            ("999", Some("999 998 [5] /data")),
            ("redis:tls", Some("999 5 [] /data")),
            ("1000", Some("1000 0 [] /")),
            ("1000:1000", Some("1000 1000 [] /")),
            ("absent", None),
            ("redis:absent", None),
            ("4294967295", None),
            ("", None),
        ] {
            assert_eq!(find(spec).as_deref(), expected, "{spec}");
        }
    }
}
