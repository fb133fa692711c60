//! Removes the private engine's containers, volumes and networks, and keeps its images.
//!
//! The engine itself cannot do this. At its start it would restart the old containers, without a lease and with the
//! options of whichever file created them.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// `data` is the engine's data root, and `run` holds its sockets. Nothing may be mounted in either.
pub(super) fn clean(data: &Path, run: &Path) -> io::Result<()> {
    for name in ["containers", "volumes", "network", "containerd"] {
        remove(&data.join(name))?;
    }
    // The engine never collects the writable layer of a container that it does not know.
    let layers = data.join("overlay2");
    for mount in entries(&data.join("image/overlay2/layerdb/mounts"))? {
        let id = fs::read_to_string(mount.join("mount-id")).unwrap_or_default();
        if id.len() == 64 && hex::decode(&id).is_ok() {
            remove(&layers.join(format!("{id}-init")))?;
            remove(&layers.join(id))?;
        }
        remove(&mount)?;
    }
    for link in entries(&layers.join("l"))? {
        if !link.try_exists()? {
            fs::remove_file(link)?;
        }
    }
    remove(run)?;
    fs::create_dir_all(run)
}

fn entries(folder: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(folder) {
        Err(why) if why.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|it| Ok(it?.path())).collect(),
    }
}

pub(super) fn remove(folder: &Path) -> io::Result<()> {
    match fs::remove_dir_all(folder) {
        Err(why) if why.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[test]
fn containers_and_their_layers_go_and_images_stay() {
    let folder = tempfile::tempdir().unwrap();
    let (data, own, image) = (folder.path(), "a".repeat(64), "b".repeat(64));
    let mounts = data.join("image/overlay2/layerdb/mounts");
    for path in ["containers/1", "volumes/db", "overlay2/l", "run/old"] {
        fs::create_dir_all(data.join(path)).unwrap();
    }
    for layer in [&own, &format!("{own}-init"), &image] {
        fs::create_dir(data.join("overlay2").join(layer)).unwrap();
        std::os::unix::fs::symlink(format!("../{layer}"), data.join("overlay2/l").join(layer))
            .unwrap();
    }
    // A power cut can leave an empty id, which must not stand for the folder of all layers.
    for (container, id) in [("1", own.as_str()), ("2", "")] {
        fs::create_dir_all(mounts.join(container)).unwrap();
        fs::write(mounts.join(container).join("mount-id"), id).unwrap();
    }
    clean(data, &data.join("run")).unwrap();
    let left = |path: &str| entries(&data.join(path)).unwrap();
    assert_eq!(left("overlay2/l"), [data.join("overlay2/l").join(&image)]);
    assert_eq!(
        ["overlay2", "containers", "volumes", "run"].map(|it| left(it).len()),
        [2, 0, 0, 0]
    );
    assert!(entries(&mounts).unwrap().is_empty());
}
