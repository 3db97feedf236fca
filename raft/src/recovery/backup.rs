//! Backups. A backup is a single file with a point-in-time copy of the cluster's state, and can be taken from any
//! running member.
//!
//! Format: [`MAGIC`], the header length (4 bytes, big-endian), the header as a record, the concatenated files of a
//! checkpoint of `state/`, and the SHA-256 of all preceding bytes. A backup contains nothing from the log: neither
//! votes nor unapplied entries.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufReader, Read, Write as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use serde::{Deserialize, Serialize};

use crate::command::{NodeId, Revision, Term};
use crate::records;
use crate::state::db::StateDb;
use crate::state::snapshot::SnapshotFiles;

/// The first bytes of every backup.
const MAGIC: &[u8; 16] = b"trierarch backup";
/// The size limit of a header. A longer header indicates corruption.
const HEADER_BYTES_MAX: u32 = 1 << 20;
/// The size of the chunks in which files are read and returned.
const CHUNK_BYTES: usize = 256 << 10;

/// The metadata of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupHeader {
    /// The ID of the cluster that was backed up.
    pub cluster_id: String,
    /// The member that the backup was taken from.
    pub node_id: NodeId,
    /// The term of the last entry that the backup includes.
    pub term: Term,
    /// The index of the last entry that the backup includes.
    pub index: u64,
    pub revision: Revision,
    /// The time at which the backup was taken.
    pub time_unix_ms: i64,
    /// Whether the backup was taken with a quorum, and is therefore known to contain every write that any member
    /// acknowledged before it was taken. `false` does not mean that the file is truncated.
    pub complete: bool,
    /// Opaque data that the caller stores with the state.
    pub attachment: Bytes,
    /// Names and sizes of the files that follow.
    pub files: Vec<(String, u64)>,
}

/// An error in reading, verifying or restoring a backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// An I/O operation on a file or directory failed.
    #[error("cannot access {path}")]
    File { path: PathBuf, source: io::Error },
    /// The file does not start with the magic bytes of a backup.
    #[error("{0} is not a Trierarch backup")]
    Foreign(PathBuf),
    /// The backup was made by a newer release.
    #[error("{path}: {reason}")]
    TooNew {
        path: PathBuf,
        /// A message that names the unsupported format version.
        reason: String,
    },
    /// The file is corrupt.
    #[error("{path} is damaged: {reason}")]
    Damaged {
        path: PathBuf,
        /// A description of the corruption.
        reason: String,
    },
    /// The target directory of a restore is not empty.
    #[error("{0} already contains a store: restore into a new directory")]
    Occupied(PathBuf),
}

/// The header fields that the caller supplies.
pub(crate) struct BackupMetadata {
    pub(crate) cluster_id: String,
    pub(crate) node_id: NodeId,
    pub(crate) time_unix_ms: i64,
    pub(crate) complete: bool,
    pub(crate) attachment: Bytes,
}

/// A backup in progress: an iterator over chunks of the file. It blocks while reading from disk.
pub struct Backup {
    header: BackupHeader,
    /// The magic, length and header. `None` once they have been returned.
    head: Option<Vec<u8>>,
    pending_files: VecDeque<(String, u64)>,
    current: Option<(File, u64)>,
    /// `None` once the checksum has been returned or a read has failed.
    digest: Option<Context>,
    files: SnapshotFiles,
}

impl Backup {
    /// Starts a backup by taking a checkpoint. This is cheap, because a checkpoint consists mostly of hard links.
    ///
    /// # Errors
    /// Returns file system and RocksDB errors, and `NotFound` if the member has not applied any entry.
    pub(crate) fn take(db: &StateDb, snapshots_dir: &Path, metadata: BackupMetadata) -> io::Result<Self> {
        let (files, meta) = SnapshotFiles::checkpoint(db, snapshots_dir)?;
        let no_state_message = "this member has no state yet: take the backup from one that has joined its cluster";
        let applied = meta
            .applied
            .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, no_state_message))?;
        let header = BackupHeader {
            cluster_id: metadata.cluster_id,
            node_id: metadata.node_id,
            term: applied.term,
            index: applied.index,
            revision: meta.revision,
            time_unix_ms: metadata.time_unix_ms,
            complete: metadata.complete,
            attachment: metadata.attachment,
            files: files.list()?,
        };
        let record = records::encode(&header);
        let length = u32::try_from(record.len())
            .ok()
            .filter(|length| *length < HEADER_BYTES_MAX);
        let length = length.ok_or_else(|| io::Error::other("the attachment of a backup is too large"))?;
        let head = [MAGIC.as_slice(), &length.to_be_bytes(), &record].concat();
        Ok(Self {
            pending_files: header.files.clone().into(),
            header,
            head: Some(head),
            current: None,
            digest: Some(Context::new(&SHA256)),
            files,
        })
    }

    /// Returns the backup's metadata.
    pub fn header(&self) -> &BackupHeader {
        &self.header
    }

    /// Returns the total size of the backup. The result is only correct before the first chunk is read.
    pub fn total_bytes(&self) -> u64 {
        self.head.as_ref().map_or(0, |head| head.len() as u64) + self.header.content_bytes() + SHA256_OUTPUT_LEN as u64
    }

    fn read(&mut self) -> io::Result<Option<Bytes>> {
        let Some(digest) = &mut self.digest else {
            return Ok(None);
        };
        if let Some(head) = self.head.take() {
            digest.update(&head);
            return Ok(Some(head.into()));
        }
        loop {
            let Some((file, left)) = &mut self.current else {
                let Some((name, size)) = self.pending_files.pop_front() else {
                    let sum = self.digest.take().map(Context::finish);
                    return Ok(sum.map(|sum| Bytes::copy_from_slice(sum.as_ref())));
                };
                self.current = Some((File::open(self.files.path().join(name))?, size));
                continue;
            };
            if *left == 0 {
                self.current = None;
                continue;
            }
            let mut chunk = vec![0; usize::try_from(*left).unwrap_or(usize::MAX).min(CHUNK_BYTES)];
            file.read_exact(&mut chunk)?;
            *left -= chunk.len() as u64;
            digest.update(&chunk);
            return Ok(Some(chunk.into()));
        }
    }
}

impl Iterator for Backup {
    type Item = io::Result<Bytes>;

    fn next(&mut self) -> Option<Self::Item> {
        let read = self.read();
        if read.is_err() {
            self.digest = None;
        }
        read.transpose()
    }
}

impl BackupHeader {
    fn content_bytes(&self) -> u64 {
        // A corrupt header may contain arbitrary sizes.
        self.files
            .iter()
            .fold(0, |sum: u64, (_, size)| sum.saturating_add(*size))
    }
}

/// Reads a whole backup and verifies it. Calls `progress` with the bytes read so far and the total size.
///
/// # Errors
/// Returns a [`BackupError`] if the file is unreadable, not a backup, too new or corrupt.
pub fn verify(path: &Path, progress: &mut dyn FnMut(u64, u64)) -> Result<BackupHeader, BackupError> {
    read(path, None, progress)
}

/// Reads a backup's header without verifying the checksum.
///
/// # Errors
/// Returns a [`BackupError`] if the file is unreadable or does not start with a valid header.
pub fn header(path: &Path) -> Result<BackupHeader, BackupError> {
    BackupReader::open(path)?.header()
}

/// Like [`verify`], but also extracts the files into the directory `into`. The files are only valid if this function
/// succeeds.
pub(crate) fn read(
    path: &Path,
    into: Option<&Path>,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<BackupHeader, BackupError> {
    let file_error = |source: io::Error| BackupError::File {
        path: path.to_owned(),
        source,
    };
    let mut reader = BackupReader::open(path)?;
    let total_bytes = reader.total_bytes;
    let header = reader.header()?;
    let expected = header
        .content_bytes()
        .saturating_add(reader.read_bytes + SHA256_OUTPUT_LEN as u64);
    if expected != total_bytes {
        return Err(reader.damaged(format!("it has {total_bytes} bytes instead of {expected}")));
    }
    for (name, size) in &header.files {
        reader.read_file(name, *size, into, progress)?;
    }
    let mut sum = [0; SHA256_OUTPUT_LEN];
    reader.source.read_exact(&mut sum).map_err(file_error)?;
    progress(total_bytes, total_bytes);
    if reader.digest.clone().finish().as_ref() != sum {
        return Err(reader.damaged("its content does not match its checksum".to_owned()));
    }
    Ok(header)
}

struct BackupReader<'a> {
    path: &'a Path,
    source: BufReader<File>,
    digest: Context,
    read_bytes: u64,
    total_bytes: u64,
}

impl<'a> BackupReader<'a> {
    fn open(path: &'a Path) -> Result<Self, BackupError> {
        let file_error = |source: io::Error| BackupError::File {
            path: path.to_owned(),
            source,
        };
        let file = File::open(path).map_err(file_error)?;
        let total_bytes = file.metadata().map_err(file_error)?.len();
        let source = BufReader::with_capacity(CHUNK_BYTES, file);
        Ok(Self {
            path,
            source,
            digest: Context::new(&SHA256),
            read_bytes: 0,
            total_bytes,
        })
    }

    fn header(&mut self) -> Result<BackupHeader, BackupError> {
        let mut magic = [0; MAGIC.len()];
        if self.fill(&mut magic).is_err() || magic != *MAGIC {
            return Err(BackupError::Foreign(self.path.to_owned()));
        }
        let mut length = [0; 4];
        self.fill(&mut length)?;
        let length = u32::from_be_bytes(length);
        if length > HEADER_BYTES_MAX {
            return Err(self.damaged(format!("its header length of {length} bytes exceeds the limit")));
        }
        let mut record = vec![0; usize::try_from(length).unwrap_or(usize::MAX)];
        self.fill(&mut record)?;
        let header: BackupHeader = records::decode(&record).map_err(|error| match error.kind() {
            io::ErrorKind::Unsupported => BackupError::TooNew {
                path: self.path.to_owned(),
                reason: error.to_string(),
            },
            _ => self.damaged(error.to_string()),
        })?;
        match header
            .files
            .iter()
            .find(|(name, _)| !SnapshotFiles::is_plain_name(name))
        {
            Some((name, _)) => Err(self.damaged(format!("it contains the invalid file name {name:?}"))),
            None => Ok(header),
        }
    }

    fn read_file(
        &mut self,
        name: &str,
        size: u64,
        into: Option<&Path>,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<(), BackupError> {
        let target = into.map(|directory| directory.join(name));
        let file_error = |source: io::Error| BackupError::File {
            path: target.clone().unwrap_or_default(),
            source,
        };
        let mut file = target.as_ref().map(File::create_new).transpose().map_err(file_error)?;
        let (mut left, mut chunk) = (size, vec![0; CHUNK_BYTES]);
        while left > 0 {
            let length = usize::try_from(left).unwrap_or(usize::MAX).min(CHUNK_BYTES);
            self.fill(&mut chunk[..length])?;
            if let Some(file) = &mut file {
                file.write_all(&chunk[..length]).map_err(file_error)?;
            }
            left -= length as u64;
            progress(self.read_bytes, self.total_bytes);
        }
        file.map_or(Ok(()), |file| file.sync_all()).map_err(file_error)
    }

    fn fill(&mut self, buffer: &mut [u8]) -> Result<(), BackupError> {
        self.source.read_exact(buffer).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => self.damaged(format!("it ends after {} bytes", self.total_bytes)),
            _ => BackupError::File {
                path: self.path.to_owned(),
                source: error,
            },
        })?;
        self.digest.update(buffer);
        self.read_bytes += buffer.len() as u64;
        Ok(())
    }

    fn damaged(&self, reason: String) -> BackupError {
        BackupError::Damaged {
            path: self.path.to_owned(),
            reason,
        }
    }
}
