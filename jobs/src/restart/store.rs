//! The checkpoints of a job. Each is a directory of replicated files in the control directory, which nothing
//! modifies once the job's record names it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use rustix::fs::{XattrFlags, setxattr};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::agent::warn;
use super::board::Board;
use super::error::RunError;
use super::parts;
use super::record::{Checkpoint, Record};
use super::tree::{self, Kind, Tree};
use crate::error::IoContext;
use crate::rendezvous::{list, unless_gone};

const CHECKPOINT_PREFIX: &str = "checkpoint-";
const MANIFEST: &str = "manifest";
const OUTPUT_PREFIX: &str = "output-";
/// An attribute of a checkpoint's directory. The launcher that creates it prints the output.
const OUTPUT_CLAIM: &str = "user.released";
/// The attribute that it creates afterwards.
const OUTPUT_PRINTED: &str = "user.printed";
const REPLICAS_MIN: u32 = 2;

#[derive(Debug, Serialize, Deserialize)]
struct Manifest {
    tree: Tree,
    /// The number of parts. A later run may have another number of ranks.
    parts: u32,
    replicas: u32,
}

/// The work on files in one step of the job.
pub(super) struct Store<'a> {
    board: &'a Board,
    record: &'a Record,
}

impl<'a> Store<'a> {
    pub(super) fn new(board: &'a Board, record: &'a Record) -> Self {
        Self { board, record }
    }

    fn guard(&self) -> Result<(), RunError> {
        if self.board.step()? == self.record.step { Ok(()) } else { Err(RunError::Superseded) }
    }

    fn dir(&self, checkpoint: Checkpoint) -> PathBuf {
        self.board.path().join(format!("{CHECKPOINT_PREFIX}{}", checkpoint.number))
    }

    fn committed_dir(&self) -> Result<PathBuf, RunError> {
        Ok(self.dir(self.record.checkpoint.ok_or(RunError::Damaged(self.board.path().into()))?))
    }

    /// Removes the checkpoints that were replaced or never completed. None may be in progress.
    pub(super) fn remove_obsolete(&self) -> Result<(), RunError> {
        for path in list(self.board.path(), CHECKPOINT_PREFIX) {
            let number = path.to_str().and_then(|path| path.rsplit_once('-')?.1.parse::<u64>().ok());
            let committed = self.record.checkpoint.map(|checkpoint| checkpoint.number);
            // If the job has moved on, it may have committed a later one.
            if number.is_some_and(|number| number < self.record.step) && number != committed {
                unless_gone(fs::remove_dir_all(&path)).context("remove", &path)?;
            }
        }
        Ok(())
    }
}

/// Taking a checkpoint.
impl Store<'_> {
    /// Creates a checkpoint's directory and its manifest, and returns its number of replicas.
    pub(super) fn list(&self, checkpoint: Checkpoint) -> Result<u32, RunError> {
        let wanted = tree::replicas_of(self.board.path())?.max(REPLICAS_MIN);
        let replicas = wanted.min(tree::contributors(self.board.path())?);
        let dir = self.dir(checkpoint);
        fs::create_dir(&dir).context("create", &dir)?;
        // Cuts would only copy the copy.
        for (name, value) in [
            (tree::REPLICAS, &*replicas.to_string()),
            (tree::ROLLBACK, "pages"),
            (tree::CONSISTENCY, "strict"),
        ] {
            tree::set_attribute(&dir, name.as_ref(), value.as_bytes())?;
        }
        let tree = match Tree::list() {
            Err(error) if checkpoint.is_final && error.would_recur() => {
                warn_of_unprotected_results(&error);
                Tree::default()
            }
            listed => listed?,
        };
        let manifest = Manifest { tree, parts: self.record.size, replicas };
        let path = dir.join(MANIFEST);
        write_synced(&path, &serde_json::to_vec(&manifest).context("write", &path)?)?;
        Ok(replicas)
    }

    /// Saves the share of some ranks, and the files with their output.
    pub(super) fn save(
        &self,
        checkpoint: Checkpoint,
        ranks: &[u32],
        outputs: &[(u32, PathBuf)],
    ) -> Result<(), RunError> {
        let dir = self.dir(checkpoint);
        let Manifest { tree, parts, replicas } = read_manifest(&dir)?;
        for (rank, path) in outputs {
            let text = fs::read(path).context("read", path)?;
            if !text.is_empty() {
                write_synced(&dir.join(format!("{OUTPUT_PREFIX}{rank:04}")), &text)?;
            }
        }
        parts::in_parallel(ranks, |&rank| {
            if checkpoint.is_final {
                let files = tree.entries.iter().filter(|entry| matches!(entry.kind, Kind::File { .. }));
                let mut first_error = None;
                for entry in files.skip(rank as usize).step_by(parts as usize) {
                    self.guard()?;
                    match entry.replicate(replicas).map_err(RunError::from) {
                        Err(error) if error.would_recur() => first_error = first_error.or(Some(error)),
                        result => result?,
                    }
                }
                if let Some(error) = first_error {
                    warn_of_unprotected_results(&error);
                }
                return Ok(());
            }
            let path = part_path(&dir, rank);
            parts::save(&tree, (rank, parts), &path, &|| self.guard()).inspect_err(|_| {
                // In a full cluster, the failure could not even be reported. The next attempt removes the rest.
                let _ = fs::remove_file(&path);
            })
        })
    }
}

/// Rolling back.
impl Store<'_> {
    /// Gives the state directory the names of the last checkpoint.
    pub(super) fn clear(&self) -> Result<(), RunError> {
        // Nothing is deleted for a checkpoint that cannot be read.
        let manifest = read_manifest(&self.committed_dir()?)?;
        self.remove_obsolete()?;
        let deleted = tree::clear(&|| self.guard())?;
        let moved = manifest.tree.create(deleted, &|| self.guard())?;
        if let Some(first) = moved.first() {
            warn(format!(
                "other files have taken the addresses of {} restored file(s), such as {}; that matters only if \
                 they contain pointers, which stay valid unless the job deletes a file between checkpoints",
                moved.len(),
                first.display()
            ));
        }
        Ok(())
    }

    pub(super) fn restore(&self, ranks: &[u32]) -> Result<(), RunError> {
        let dir = self.committed_dir()?;
        let Manifest { tree, parts, .. } = read_manifest(&dir)?;
        let own = (0..parts).filter(|part| ranks.contains(&(part % self.record.size)));
        parts::in_parallel(own, |part| parts::restore(&tree, &part_path(&dir, part), &|| self.guard()))
    }

    pub(super) fn seal(&self) -> Result<(), RunError> {
        // The next run continues from the files of a job that gives up.
        let syncs = self.record.failure.is_some();
        read_manifest(&self.committed_dir()?)?.tree.seal(syncs, &|| self.guard())
    }
}

/// Releasing output.
impl Store<'_> {
    /// Returns the output of all ranks that belongs to the last checkpoint, unless it has been printed.
    pub(super) fn unreleased_output(&self) -> Result<Vec<u8>, RunError> {
        let dir = self.committed_dir()?;
        let mut text = Vec::new();
        if tree::attribute(&dir, OUTPUT_PRINTED.as_ref())?.is_some() {
            return Ok(text);
        }
        let paths = fs::read_dir(&dir).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
        let mut paths: Vec<PathBuf> = paths.context("list", &dir)?;
        paths.retain(|path| {
            path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(OUTPUT_PREFIX))
        });
        paths.sort();
        for path in paths {
            text.extend(fs::read(&path).context("read", &path)?);
        }
        Ok(text)
    }

    /// Returns whether the caller is the one to print that output.
    pub(super) fn claim_output(&self) -> Result<bool, RunError> {
        let dir = self.committed_dir()?;
        match setxattr(&dir, OUTPUT_CLAIM, b"", XattrFlags::CREATE) {
            Err(Errno::EXIST) => Ok(false),
            result => Ok(result.map(|()| true).context("set the attributes of", &dir)?),
        }
    }

    pub(super) fn mark_output_printed(&self) -> Result<(), RunError> {
        Ok(tree::set_attribute(&self.committed_dir()?, OUTPUT_PRINTED.as_ref(), b"")?)
    }
}

/// A job that has succeeded keeps its files even if they cannot be replicated.
fn warn_of_unprotected_results(error: &RunError) {
    warn(format!(
        "some of the job's results have no replicas, so copy them to a safe place before a node fails: {error}"
    ));
}

fn part_path(dir: &Path, part: u32) -> PathBuf {
    dir.join(format!("part-{part}"))
}

fn read_manifest(dir: &Path) -> Result<Manifest, RunError> {
    let path = dir.join(MANIFEST);
    serde_json::from_slice(&fs::read(&path).context("read", &path)?).map_err(|_| RunError::Damaged(path))
}

fn write_synced(path: &Path, bytes: &[u8]) -> Result<(), RunError> {
    let write = || -> io::Result<()> {
        let mut file = File::create_new(path)?;
        file.write_all(bytes)?;
        file.sync_all()
    };
    Ok(write().context("write", path)?)
}
