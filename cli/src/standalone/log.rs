//! Follows a container's log. Each line is `TIME STREAM TAG TEXT` (`Spec:` CRI logging); the tag `P` marks a partial
//! line.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// One entry of the log: a full or partial line of output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// The timestamp in RFC 3339 format.
    pub time: String,
    /// Whether the output came from standard error.
    pub is_stderr: bool,
    /// Whether this entry completes a line.
    pub ends_line: bool,
    /// The text without the trailing newline.
    pub text: Vec<u8>,
}

impl LogEntry {
    fn parse(line: &[u8]) -> Option<Self> {
        let mut fields = line.splitn(4, |byte| *byte == b' ');
        let time = String::from_utf8(fields.next()?.to_vec()).ok()?;
        let (stream, tag) = (fields.next()?, fields.next()?);
        Some(Self {
            time,
            is_stderr: stream == b"stderr",
            ends_line: !tag.starts_with(b"P"),
            text: fields.next().unwrap_or_default().to_vec(),
        })
    }

    /// Returns the output as the container wrote it.
    pub fn bytes(mut self) -> Vec<u8> {
        if self.ends_line {
            self.text.push(b'\n');
        }
        self.text
    }

    /// Writes the entry to standard output or standard error, whichever the container wrote it to.
    ///
    /// # Errors
    /// Fails if the write fails, for example because the pipe is closed.
    pub fn show(self) -> std::io::Result<()> {
        if self.is_stderr {
            return std::io::stderr().write_all(&self.bytes());
        }
        let mut out = std::io::stdout().lock();
        out.write_all(&self.bytes())?;
        out.flush()
    }
}

/// Reads a log incrementally, across log rotations.
pub struct LogReader {
    path: PathBuf,
    file: Option<File>,
    buffer: Vec<u8>,
}

impl LogReader {
    /// Creates a reader that starts at the beginning of the log, including the rotated files that still exist.
    pub fn open(path: &Path) -> Self {
        let mut reader = Self {
            path: path.to_owned(),
            file: None,
            buffer: Vec::new(),
        };
        for old in rotated(path) {
            if let Ok(text) = std::fs::read(old) {
                reader.buffer.extend(text);
            }
        }
        reader
    }

    /// Creates a reader that starts at the end of the log. The file is created and opened immediately, so that later
    /// output can be read even if the container is removed first.
    ///
    /// # Errors
    /// Fails if the file cannot be opened.
    pub fn from_now(path: &Path) -> std::io::Result<Self> {
        let mut file = File::options().read(true).append(true).create(true).open(path)?;
        file.seek(SeekFrom::End(0))?;
        Ok(Self {
            path: path.to_owned(),
            file: Some(file),
            buffer: Vec::new(),
        })
    }

    /// Returns the entries written since the last call. An incompletely written entry is buffered for a later call.
    ///
    /// # Errors
    /// Fails if the log cannot be read, or if rotation may have deleted output that was not read.
    pub fn read_new(&mut self) -> std::io::Result<Vec<LogEntry>> {
        loop {
            if self.file.is_none() {
                // The file does not exist until the container writes output.
                self.file = File::open(&self.path).ok();
            }
            let Some(file) = &mut self.file else { break };
            file.read_to_end(&mut self.buffer)?;
            let open_inode = file.metadata().map(|meta| meta.ino()).ok();
            let path_inode = std::fs::metadata(&self.path).map(|meta| meta.ino()).ok();
            if open_inode == path_inode || path_inode.is_none() {
                break;
            }
            // The log was rotated: read the rest of the old file, then open the next one.
            file.read_to_end(&mut self.buffer)?;
            self.file = Some(open_next(&self.path, file)?);
        }
        let Some(end) = self.buffer.iter().rposition(|byte| *byte == b'\n') else {
            return Ok(Vec::new());
        };
        let unfinished = self.buffer.split_off(end + 1);
        let complete = std::mem::replace(&mut self.buffer, unfinished);
        Ok(complete[..end]
            .split(|byte| *byte == b'\n')
            .filter_map(LogEntry::parse)
            .collect())
    }
}

/// Opens the file that follows `finished`, which has been rotated away from `path`.
fn open_next(path: &Path, finished: &File) -> std::io::Result<File> {
    let inode = finished.metadata()?.ino();
    // If this file is rotated too after it was opened, the list has it.
    let current = File::open(path);
    let files = rotated(path);

    let is_finished = |file: &PathBuf| std::fs::metadata(file).is_ok_and(|metadata| metadata.ino() == inode);
    match files.iter().position(is_finished) {
        Some(index) => files.get(index + 1).map_or(current, File::open),
        None => Err(std::io::Error::other(
            "the output is incomplete, because the container's log was rotated faster than it was read",
        )),
    }
}

/// Returns the log's rotated files, oldest first.
fn rotated(path: &Path) -> Vec<PathBuf> {
    let (Some(folder), Some(name)) = (path.parent(), path.file_name()) else {
        return Vec::new();
    };
    let prefix = format!("{}.", name.to_string_lossy());
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let mut found: Vec<PathBuf> = entries
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix))
        .map(|entry| entry.path())
        .collect();
    // Within one second, the shim reuses the name of a file that it has deleted.
    found.sort_by_cached_key(|file| {
        (
            std::fs::metadata(file).and_then(|metadata| metadata.modified()).ok(),
            file.clone(),
        )
    });
    found
}

/// Returns the entries of the last `count` lines.
pub fn tail(entries: Vec<LogEntry>, count: usize) -> Vec<LogEntry> {
    let mut lines = 0;
    let mut from = entries.len();
    for (index, entry) in entries.iter().enumerate().rev() {
        // A partial line at the end counts as a line.
        if entry.ends_line || index + 1 == entries.len() {
            lines += 1;
            if lines > count {
                break;
            }
        }
        from = index;
    }
    entries.into_iter().skip(from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(entries: Vec<LogEntry>) -> Vec<String> {
        entries
            .into_iter()
            .map(|entry| String::from_utf8(entry.bytes()).expect("text"))
            .collect()
    }

    #[test]
    fn a_log_is_followed_across_rotation() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("log");
        std::fs::write(dir.path().join("log.20260101-000000"), "t stdout F old\n").expect("written");
        let mut reader = LogReader::open(&path);
        assert_eq!(
            texts(reader.read_new().unwrap()),
            ["old\n"],
            "what was rotated away comes first, also while there is no new file yet"
        );
        std::fs::write(&path, "t stdout F one  two\nt stderr P thr").expect("written");
        assert_eq!(texts(reader.read_new().unwrap()), ["one  two\n"]);
        let mut file = std::fs::OpenOptions::new().append(true).open(&path).expect("opened");
        file.write_all(b"ee\nt stdout F \n").expect("written");
        std::fs::rename(&path, dir.path().join("log.20260101-000001")).expect("renamed");
        std::fs::write(&path, "t stdout F new\n").expect("written");
        let fresh = reader.read_new().unwrap();
        assert!(fresh[0].is_stderr && !fresh[0].ends_line);
        assert_eq!(texts(fresh), ["three", "\n", "new\n"]);
    }

    #[test]
    fn tail_counts_lines_not_entries() {
        let entry = |text: &str, full| LogEntry {
            time: "t".to_owned(),
            is_stderr: false,
            ends_line: full,
            text: text.as_bytes().to_vec(),
        };
        let all = vec![
            entry("a", true),
            entry("b1", false),
            entry("b2", true),
            entry("c", true),
        ];
        assert_eq!(texts(tail(all.clone(), 2)), ["b1", "b2\n", "c\n"]);
        assert_eq!(texts(tail(all.clone(), 0)), Vec::<String>::new());
        assert_eq!(tail(all, 9).len(), 4);
    }

    #[test]
    fn a_slow_reader_gets_every_rotated_file_or_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let mut reader = LogReader::from_now(&path).unwrap();
        let mut slower = LogReader::from_now(&path).unwrap();
        for number in ["1", "2"] {
            std::fs::rename(&path, path.with_extension(number)).unwrap();
            std::fs::write(&path, format!("t stdout F {number}\n")).unwrap();
        }
        assert_eq!(texts(reader.read_new().unwrap()), ["1\n", "2\n"]);

        std::fs::remove_file(path.with_extension("1")).unwrap();
        assert!(slower.read_new().is_err());
    }
}
