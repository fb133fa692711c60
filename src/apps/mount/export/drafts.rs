//! The folder in which an export writes each file. Only a whole file moves on to its own name, so neither a lost pack
//! nor an interruption leaves a partial file that looks whole.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};
use synod_volume::{Bucket, Error, Ino, PackId, ROOT, Tree, Volume};

const FOLDER: &str = "INCOMPLETE";
const LIST: &str = "list.txt";
const LOST_INDEX: &str = ". A part of the index is lost too, so further files, owners and attributes may be missing. \
    A file that has lost its name is called lost+found.NUMBER";
/// How many files the error names. The list has all of them.
const NAMED_MAX: usize = 20;

pub(super) struct Drafts {
    folder: PathBuf,
    partial: BTreeMap<Ino, Partial>,
}

struct Partial {
    /// The file's hard links.
    paths: Vec<PathBuf>,
    gaps: Vec<(Range<u64>, PackId)>,
}

impl Drafts {
    pub(super) fn create(tree: &Tree, dir: &Path) -> io::Result<Self> {
        let mut name = FOLDER.to_owned();
        while tree.lookup(ROOT, name.as_bytes()).is_some() {
            name.push('_');
        }
        let folder = PathBuf::from_iter(dir.join(name).components());
        fs::DirBuilder::new().mode(0o700).create(&folder)?;
        Ok(Self {
            folder,
            partial: BTreeMap::new(),
        })
    }

    /// Copies what is readable of a file. Returns whether it is whole, and therefore at `path`.
    pub(super) fn copy(
        &mut self,
        volume: &Volume,
        bucket: &dyn Bucket,
        (ino, size): (Ino, u64),
        path: &Path,
    ) -> io::Result<bool> {
        let path = PathBuf::from_iter(path.components());
        if let Some(partial) = self.partial.get_mut(&ino) {
            partial.paths.push(path);
            return Ok(false);
        }
        let draft = self.folder.join(format!("{}.partial", ino.0));
        let file = File::create_new(&draft)?;
        file.set_len(size)?;
        let mut gaps = volume.index_gaps().of_file(ino, size);
        for Range { start, end } in volume.tree().extents(ino, 0) {
            match volume.read(ino, start, end - start).run(bucket) {
                Ok(data) => file.write_all_at(&data, start)?,
                Err(Error::Damaged(pack)) => {
                    let before = gaps.pop_if(|(gap, of)| gap.end == start && *of == pack);
                    gaps.push((before.map_or(start, |it| it.0.start)..end.min(size), pack));
                }
                Err(why) => return Err(io::Error::new(io::ErrorKind::InvalidData, why)),
            }
        }
        if gaps.is_empty() {
            return fs::rename(draft, path).map(|()| true);
        }
        let paths = vec![path];
        self.partial.insert(ino, Partial { paths, gaps });
        Ok(false)
    }

    /// Removes the folder if all files were whole. Otherwise it writes the list of gaps, and returns a summary.
    pub(super) fn finish(self, index_packs: &BTreeSet<PackId>) -> io::Result<Option<String>> {
        if self.partial.is_empty() && index_packs.is_empty() {
            return fs::remove_dir(&self.folder).map(|()| None);
        }
        let mut list = String::from_iter(
            index_packs
                .iter()
                .map(|it| format!("pack {it} had a part of the index\n")),
        );
        for (Ino(ino), Partial { paths, gaps }) in &self.partial {
            for path in paths {
                list += &format!("{ino}.partial is {path:?}\n");
            }
            for (gap, pack) in gaps {
                let last = match gap.end {
                    u64::MAX => "the unknown end".to_owned(),
                    end => (end - 1).to_string(),
                };
                list += &format!("  bytes {} to {last} need pack {pack}\n", gap.start);
            }
        }
        fs::write(self.folder.join(LIST), list)?;
        let paths = Vec::from_iter(self.partial.values().flat_map(|it| &it.paths));
        let named = String::from_iter(paths.iter().take(NAMED_MAX).map(|it| format!("  {it:?}\n")));
        let index = if index_packs.is_empty() {
            ""
        } else {
            LOST_INDEX
        };
        Ok(Some(format!(
            "packs are missing or damaged, so it lacks {} of the files:\n{named}All others are whole. {} has the \
             readable parts, with zeros in the gaps, and its {LIST} names every file and gap{index}",
            paths.len(),
            self.folder.display()
        )))
    }
}
