//! The logs of a whole application, on the copy's own disk. They outlive its containers and guard's restarts.
//!
//! Guard and each service have two files, of which the newer replaces the older when it is full. Each line begins with
//! its Unix time in milliseconds.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use synod_session::{Line, Selection};

const FOLDER: &str = "/var/lib/docker/synod/logs";
const FILE_BYTES_MAX: u64 = 2 << 20;
/// Docker splits longer lines at this length too.
const LINE_BYTES_MAX: usize = 16 << 10;

pub(crate) struct Log {
    source: String,
    folder: PathBuf,
}

/// Adds one of guard's own messages. A full disk must not stop guard, so it ignores errors.
pub fn record(text: &str) {
    let lines = String::from_iter(text.lines().map(stamped));
    drop(Log::of_guard().append(&lines));
}

/// The line as it is stored.
pub(crate) fn stamped(text: &str) -> String {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let text = &text[..text.floor_char_boundary(LINE_BYTES_MAX)];
    format!("{} {}\n", now.as_millis(), text.replace('\n', " "))
}

/// Deletes the logs of all services but these.
pub(crate) fn retain_services(names: &[&str]) -> io::Result<()> {
    let folder = Path::new(FOLDER).join("services");
    fs::create_dir_all(&folder)?;
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if !names.iter().any(|it| entry.file_name() == *it) {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}

impl Log {
    pub(crate) fn of_guard() -> Self {
        Self {
            source: "guard".to_owned(),
            folder: Path::new(FOLDER).join("guard"),
        }
    }

    /// `name` must be that of a service in the measured file.
    pub(crate) fn of_service(name: &str) -> Self {
        Self {
            source: name.to_owned(),
            folder: Path::new(FOLDER).join("services").join(name),
        }
    }

    fn newer(&self) -> PathBuf {
        self.folder.join("newer")
    }

    fn older(&self) -> PathBuf {
        self.folder.join("older")
    }

    /// `lines` are [`stamped`]. Several processes may append at once.
    pub(crate) fn append(&self, lines: &str) -> io::Result<()> {
        fs::create_dir_all(&self.folder)?;
        if fs::metadata(self.newer()).is_ok_and(|it| it.len() >= FILE_BYTES_MAX) {
            fs::rename(self.newer(), self.older())?;
        }
        let mut file = File::options()
            .create(true)
            .append(true)
            .open(self.newer())?;
        file.write_all(lines.as_bytes())
    }
}

/// Reads a log from its beginning, and then follows it.
pub(crate) struct Reader {
    log: Log,
    file: Option<BufReader<File>>,
    /// The beginning of a line that is still being written.
    partial: Vec<u8>,
}

fn open(path: &Path) -> io::Result<Option<BufReader<File>>> {
    match File::open(path) {
        Err(why) if why.kind() == ErrorKind::NotFound => Ok(None),
        file => Ok(Some(BufReader::new(file?))),
    }
}

impl Reader {
    pub(crate) fn new(log: Log) -> io::Result<Self> {
        let (file, partial) = (open(&log.older())?, Vec::new());
        Ok(Self { log, file, partial })
    }

    /// The selected lines that were added since the last call.
    pub(crate) fn read(&mut self, selection: Selection) -> io::Result<VecDeque<Line>> {
        let inode = |it: &BufReader<File>| it.get_ref().metadata().ok().map(|it| it.ino());
        // It is opened first, so that the file before it is complete when that is read.
        let (newer, mut lines) = (open(&self.log.newer())?, VecDeque::new());
        self.read_file(selection, &mut lines)?;
        if newer.is_some() && newer.as_ref().map(inode) != self.file.as_ref().map(inode) {
            (self.file, self.partial) = (newer, Vec::new());
            self.read_file(selection, &mut lines)?;
        }
        Ok(lines)
    }

    fn read_file(&mut self, selection: Selection, lines: &mut VecDeque<Line>) -> io::Result<()> {
        while let Some(file) = &mut self.file
            && file.read_until(b'\n', &mut self.partial)? > 0
            && self.partial.pop_if(|it| *it == b'\n').is_some()
        {
            // A power cut can leave a broken line.
            if let Some((time, text)) = String::from_utf8_lossy(&self.partial).split_once(' ')
                && let Ok(time_ms) = time.parse()
                && time_ms >= selection.since_ms
            {
                lines.push_back(Line {
                    time_ms,
                    source: self.log.source.clone(),
                    text: text[..text.floor_char_boundary(LINE_BYTES_MAX)].to_owned(),
                });
                if selection.tail.is_some_and(|it| lines.len() as u64 > it) {
                    lines.pop_front();
                }
            }
            self.partial.clear();
        }
        Ok(())
    }
}

#[test]
fn a_log_is_bounded_and_a_reader_follows_it_into_the_next_file() {
    let folder = tempfile::tempdir().unwrap();
    let log = || Log {
        source: "web".to_owned(),
        folder: folder.path().to_owned(),
    };
    let times = |reader: &mut Reader, since_ms, tail| {
        let follows = false;
        let lines = reader.read(Selection {
            since_ms,
            tail,
            follows,
        });
        Vec::from_iter(lines.unwrap().iter().map(|it| it.time_ms))
    };
    let (mut follower, padding) = (Reader::new(log()).unwrap(), "x".repeat(1 << 20));
    for time in [1, 3, 5] {
        for time in [time, time + 1] {
            log().append(&format!("{time} {padding}\n")).unwrap();
        }
        assert_eq!(times(&mut follower, 0, None), [time, time + 1]);
    }
    let from_start = |since_ms, tail| times(&mut Reader::new(log()).unwrap(), since_ms, tail);
    assert_eq!(from_start(0, None), [3, 4, 5, 6]);
    assert_eq!(from_start(4, None), [4, 5, 6]);
    assert_eq!(from_start(0, Some(1)), [6]);
}
