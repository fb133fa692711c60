//! Small file systems that a test can fill or freeze. Needs root.

use super::skipped;
use anyhow::{Context, Result, ensure};
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Unmounted when it is dropped.
pub struct Volume(PathBuf);

/// Or a word about what is missing.
pub fn may_mount(name: &str) -> bool {
    let root = rustix::process::geteuid().is_root();
    if !root {
        skipped(name, "root, who mounts small disks");
    }
    root
}

impl Volume {
    /// Of this many megabytes; `more` are options of tmpfs.
    pub fn on(dir: &Path, megabytes: u32, more: &str) -> Result<Self> {
        std::fs::create_dir_all(dir)?;
        let options = format!("size={megabytes}m,mode=0700{more}");
        mount(&["-t", "tmpfs", "-o", &options, "tmpfs"], dir)?;
        Ok(Self(dir.to_owned()))
    }

    /// An ext4 file system on a loop device, which can be frozen. Its image is a file beside `dir`.
    pub fn on_loop_device(dir: &Path, megabytes: u64) -> Result<Self> {
        std::fs::create_dir_all(dir)?;
        let image = dir.with_extension("img");
        std::fs::File::create(&image)?.set_len(megabytes << 20)?;
        run("mkfs.ext4", &["-q"], &image)?;
        let image = image.to_str().context("a UTF-8 path")?;
        // `umount` releases the loop device.
        mount(&["-o", "loop", image], dir)?;
        let volume = Self(dir.to_owned());
        std::fs::remove_dir(dir.join("lost+found"))?;
        std::fs::set_permissions(dir, Permissions::from_mode(0o700))?;
        Ok(volume)
    }

    /// Blocks every write and fsync until the result is dropped. A blocked process cannot be killed, so drop the result
    /// before the nodes.
    pub fn freeze(&self) -> Result<Frozen<'_>> {
        run("fsfreeze", &["--freeze"], &self.0)?;
        Ok(Frozen(self))
    }

    /// To its last byte.
    pub fn fill(&self) -> Result<()> {
        let filled = std::fs::write(self.filler(), vec![0; 64 << 20]);
        let why = filled.err().context("expected a full volume")?;
        ensure!(why.kind() == std::io::ErrorKind::StorageFull, "{why}");
        Ok(())
    }

    pub fn make_room(&self) -> Result<()> {
        Ok(std::fs::remove_file(self.filler())?)
    }

    fn filler(&self) -> PathBuf {
        self.0.join("filler")
    }
}

fn mount(words: &[&str], dir: &Path) -> Result<()> {
    run("mount", words, dir)
}

fn run(program: &str, words: &[&str], path: &Path) -> Result<()> {
    let done = Command::new(program).args(words).arg(path).status();
    let done = done.with_context(|| format!("cannot run {program}"))?;
    ensure!(done.success(), "{program} {words:?}: {done}");
    Ok(())
}

/// Thaws the volume when it is dropped.
pub struct Frozen<'a>(&'a Volume);

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        if let Err(why) = run("fsfreeze", &["--unfreeze"], &self.0.0) {
            eprintln!("{} is still frozen: {why:#}", self.0.0.display());
        }
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // lazily: a node may still be ending in it
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}
