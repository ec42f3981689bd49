//! The task that writes the checkpoints of a node with `state=`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use scios::timer::Task;
use serde::{Deserialize, Serialize};

use super::state_dir::{StateDir, StateError};
use crate::checkpoint::cut::ClusterSource;
use crate::checkpoint::image::{self, Ancestry, ImageError, Progress, Summary, WriteOptions};
use crate::checkpoint::source::{Cut, CutError, CutId, PageStream, Source};
use crate::namespace::Command;

/// How often a checkpoint is attempted while another process uses the image.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// After this time, such a checkpoint fails.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// The checkpoints of one node. Field names are part of `scifs status --json`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct StateStatus {
    pub image: String,
    /// The checkpoint in the image.
    pub last: Option<Summary>,
    /// Set from the request for a checkpoint until its end.
    pub progress: Option<Progress>,
    /// Why the latest attempt failed.
    pub error: Option<String>,
}

/// Adds its place in the cluster's history to each cut.
struct StampingSource(ClusterSource);

impl Source for StampingSource {
    fn open(&self, base: Option<CutId>) -> Result<(Cut, Box<dyn PageStream>), CutError> {
        let (mut cut, stream) = self.0.open(base)?;
        let services = self.0.services().ok_or(CutError::Interrupted("this node is rejoining".into()))?;
        // No other cut can begin until the stream ends, so the index of a command that is committed now
        // orders the cuts. The index of the tree does not, because stores to mappings leave no trace in the
        // log.
        let nothing = Command::ReportWrites { member: 0, files: Vec::new() };
        let applied =
            services.namespace.run(&nothing).map_err(|error| CutError::Interrupted(error.to_string()))?;
        if let Some(root) = cut.tree.first_mut() {
            Ancestry::stamp(root, &services.cluster.view(), applied.index);
        }
        Ok((cut, stream))
    }
}

#[derive(Debug)]
pub(super) struct Checkpointer {
    dir: StateDir,
    status: Mutex<StateStatus>,
    task: Task,
}

impl Checkpointer {
    pub(super) fn start(
        dir: StateDir,
        last: Option<Summary>,
        source: ClusterSource,
    ) -> Result<Arc<Self>, StateError> {
        let source = StampingSource(source);
        let path = dir.image_path();
        let status = StateStatus { image: path.display().to_string(), last, ..StateStatus::default() };
        let interval = dir.config.interval;
        let checkpointer = Arc::new(Self { dir, status: Mutex::new(status), task: Task::default() });
        let this = Arc::clone(&checkpointer);
        match checkpointer.task.start("checkpointer", interval, move || this.checkpoint(&source)) {
            Ok(()) => Ok(checkpointer),
            Err(source) => Err(StateError::Io { dir: path, source }),
        }
    }

    pub(super) fn status(&self) -> StateStatus {
        // Ask the task first: once it is idle, the status has the result of the requested checkpoint.
        let is_busy = self.task.is_busy();
        let mut status = self.status.lock().clone();
        if is_busy {
            status.progress.get_or_insert_default();
        }
        status
    }

    /// Requests a checkpoint that starts after this call. The status has a `progress` until it has ended.
    pub(super) fn request(&self) {
        self.task.request();
    }

    /// Prevents further checkpoints.
    pub(super) fn stop(&self) {
        self.task.stop();
    }

    fn checkpoint(&self, source: &dyn Source) {
        let path = self.dir.image_path();
        let options = WriteOptions { full: false, keep_unrelated: true };
        let mut on_progress = |progress| self.status.lock().progress = Some(progress);
        let start = Instant::now();
        let result = loop {
            match image::write(source, &path, options, &mut on_progress) {
                Err(ImageError::Locked(_)) if start.elapsed() < LOCK_TIMEOUT => {
                    std::thread::sleep(RETRY_INTERVAL)
                }
                result => break result,
            }
        };
        let mut status = self.status.lock();
        match result {
            Ok(summary) => {
                status.last = Some(summary);
                status.error = None;
            }
            Err(error) => {
                tracing::error!("checkpoint failed: {error}");
                status.error = Some(error.to_string());
            }
        }
        status.progress = None;
    }
}
