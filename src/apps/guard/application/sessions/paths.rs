//! Resolves a path as a service does. No symbolic link leads out of its root into guard's own files.

use crate::application::container::Container;
use anyhow::{Context, Result, bail, ensure};
use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use rustix::io::Errno;
use std::ffi::OsStr;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use synod_compose::settings::Storage;
use synod_compose::syntax::{Mount, Source, clean_path, is_within};
use synod_compose::{Application, Volume, Yaml};
use synod_session::Location;
use synod_session::files::{Place, names_folder, open_local};

/// A path in a running container's root, or else in the volume that has it.
pub(super) struct Root {
    folder: PathBuf,
    /// Below the root.
    path: PathBuf,
    down: Option<Down>,
    pub is_protected: bool,
}

/// How a service that is down mounts the volume. A volume shows neither the mounts inside it nor where a symbolic link
/// would lead in the container, so a copy that involves either is refused.
struct Down {
    service: String,
    /// The folder of the volume that the service mounts.
    subpath: String,
    /// As the service sees it.
    path: PathBuf,
    is_read_only: bool,
    /// The targets of all the service's mounts, apart from this one.
    others: Vec<String>,
}

impl Root {
    pub(super) fn of(
        application: &Application,
        location: &Location,
        running: Option<Container>,
    ) -> Result<Self> {
        let (service, path) = (&location.service, clean_path(&location.path));
        let mut mounts = mounts(application.file.get("services").get(service));
        mounts.sort_by_key(|it| it.0.target.len());
        let innermost = mounts.iter().rposition(|it| is_within(&path, &it.0.target));
        let mount = innermost.map(|index| mounts.remove(index));
        let volume = mount.as_ref().and_then(|(mount, _)| {
            let is_mounted = |it: &&Volume| mount.source == Source::Volume(it.name.clone());
            application.volumes.iter().find(is_mounted)
        });
        let is_protected = volume.is_some_and(|it| it.storage != Storage::Local);
        if let Some(container) = running {
            return Ok(Self {
                folder: format!("/proc/{}/root", container.pid).into(),
                path: location.path.clone().into(),
                down: None,
                is_protected,
            });
        }
        let (volume, (mount, subpath)) = volume.zip(mount).with_context(|| {
            format!("{service} is not running, and {path} is in none of its volumes")
        })?;
        let slash = match names_folder(location.path.as_ref()) {
            true => "/",
            false => "",
        };
        Ok(Self {
            folder: volume.folder().into(),
            path: format!("./{}{slash}", &path[mount.target.len()..]).into(),
            down: Some(Down {
                service: service.clone(),
                subpath,
                path: path.into(),
                is_read_only: mount.is_read_only,
                others: mounts.into_iter().map(|it| it.0.target).collect(),
            }),
            is_protected,
        })
    }

    pub(super) fn source(&self) -> Result<Place> {
        if let Some(down) = &self.down {
            down.check_no_mount_in(&down.path)?;
        }
        Place::source(&|it| self.open(it), &self.path)
    }

    /// Where a copy of `name` goes.
    pub(super) fn target(&self, name: &[u8]) -> Result<Place> {
        if let Some(down) = &self.down {
            ensure!(
                !down.is_read_only,
                "{} is in a read-only mount",
                down.path.display()
            );
            match self.open(&self.path) {
                Ok(_) => down.check_no_mount_in(&down.path.join(OsStr::from_bytes(name)))?,
                Err(_) => down.check_no_mount_in(&down.path)?,
            }
        }
        Place::target(&|it| self.open(it), &self.path, name)
    }

    fn open(&self, path: &Path) -> io::Result<OwnedFd> {
        let below = |root: OwnedFd, path: &Path, links| {
            let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
            openat2(
                root,
                path,
                flags,
                Mode::empty(),
                ResolveFlags::IN_ROOT | links,
            )
        };
        let root = open_local(&self.folder)?;
        let Some(down) = &self.down else {
            return Ok(below(root, path, ResolveFlags::NO_MAGICLINKS)?);
        };
        let subpath = Path::new(".").join(&down.subpath);
        let root = below(root, &subpath, ResolveFlags::NO_MAGICLINKS)?;
        below(root, path, ResolveFlags::NO_SYMLINKS).map_err(|why| match why {
            Errno::LOOP => io::Error::other(format!(
                "{} is not running, so its symbolic links cannot be followed. Name the link's target",
                down.service
            )),
            _ => why.into(),
        })
    }
}

impl Down {
    fn check_no_mount_in(&self, path: &Path) -> Result<()> {
        if let Some(inner) = self
            .others
            .iter()
            .find(|it| Path::new(it).starts_with(path))
        {
            bail!(
                "{} is not running, so this copy would miss its mount {inner}. Copy the parts one by one, or use \
                 `synod app exec` with `tar`",
                self.service
            );
        }
        Ok(())
    }
}

/// Everything that a service has mounted, each with the folder of its volume that it shows.
fn mounts(service: &Yaml) -> Vec<(Mount, String)> {
    let volumes = service.get("volumes").items().iter().map(|item| {
        let subpath = item.get("volume").get("subpath").text();
        (Mount::of(item), subpath.unwrap_or_default().to_owned())
    });
    let tmpfs = service.get("tmpfs").items().iter().filter_map(Yaml::text);
    let files = ["configs", "secrets"].map(|it| service.get(it).items());
    let files = files.into_iter().flatten();
    let targets = tmpfs
        .filter_map(|it| it.split(':').next())
        .chain(files.filter_map(|it| it.get("target").text()));
    let others = targets.map(|it| (Mount::of(&it.into()), String::new()));
    volumes.chain(others).collect()
}
