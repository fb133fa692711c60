//! Resolves a path as a service does. No symbolic link leads out of its root into guard's own files.

use crate::application::container::Container;
use anyhow::{Context, Result};
use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use synod_compose::settings::Storage;
use synod_compose::syntax::{Mount, Source, clean_path, is_within};
use synod_compose::{Application, Volume};
use synod_session::Location;
use synod_session::files::open_local;

/// A running container's root, or else the volume that has the path.
pub(super) struct Root {
    folder: PathBuf,
    /// The folder of that volume which the service mounts.
    subpath: String,
    /// Below the root.
    pub path: PathBuf,
    pub is_protected: bool,
}

impl Root {
    pub(super) fn of(
        application: &Application,
        location: &Location,
        running: Option<Container>,
    ) -> Result<Self> {
        let (service, path) = (&location.service, clean_path(&location.path));
        let items = application
            .file
            .get("services")
            .get(service)
            .get("volumes")
            .items();
        let mounts = items.iter().map(|it| (Mount::of(it), it));
        let mount = mounts.filter(|it| is_within(&path, &it.0.target));
        let mount = mount.max_by_key(|it| it.0.target.len());
        let volume = mount.as_ref().and_then(|(mount, _)| {
            let is_mounted = |it: &&Volume| mount.source == Source::Volume(it.name.clone());
            application.volumes.iter().find(is_mounted)
        });
        let is_protected = volume.is_some_and(|it| it.storage != Storage::Local);
        if let Some(container) = running {
            return Ok(Self {
                folder: format!("/proc/{}/root", container.pid).into(),
                subpath: String::new(),
                path: location.path.clone().into(),
                is_protected,
            });
        }
        let (volume, (mount, item)) = volume.zip(mount).with_context(|| {
            format!("{service} is not running, and {path} is in none of its volumes")
        })?;
        let subpath = item.get("volume").get("subpath").text();
        let slash = if location.path.ends_with('/') {
            "/"
        } else {
            ""
        };
        Ok(Self {
            folder: volume.folder().into(),
            subpath: subpath.unwrap_or_default().to_owned(),
            path: format!("./{}{slash}", &path[mount.target.len()..]).into(),
            is_protected,
        })
    }

    pub(super) fn open(&self, path: &Path) -> io::Result<OwnedFd> {
        let below = |root: OwnedFd, path: &Path| {
            let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
            openat2(
                root,
                path,
                OFlags::DIRECTORY | OFlags::CLOEXEC,
                Mode::empty(),
                resolve,
            )
        };
        let root = below(
            open_local(&self.folder)?,
            &Path::new(".").join(&self.subpath),
        )?;
        Ok(below(root, path)?)
    }
}
