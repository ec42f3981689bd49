//! The task that writes the checkpoints of a node with `state=`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use scifs_control::reports::checkpoint::{CutError, CutId, StateStatus, Summary};
use scios::timer::Task;

use super::state_dir::{StateDir, StateError};
use crate::checkpoint::cut::ClusterSource;
use crate::checkpoint::image::{self, Ancestry, ImageError, WriteOptions};
use crate::checkpoint::source::{Cut, PageStream, Source};
use crate::namespace::Command;
use crate::namespace::limits::CHECKPOINT_ERROR_BYTES_MAX;

/// How often a checkpoint is attempted while another process uses the image.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// After this time, such a checkpoint fails.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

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
        report(&source, None);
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

    fn checkpoint(&self, source: &StampingSource) {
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
        report(&source.0, result.as_ref().err());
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

/// Tells all members that this node writes checkpoints, and whether the latest has failed. If that is not
/// possible now, the next checkpoint does it. Blocks.
fn report(source: &ClusterSource, error: Option<&ImageError>) {
    let Some(services) = source.services() else { return };
    let view = services.cluster.view();
    let Some(me) = view.member(services.peers.local_id()) else { return };
    let mut error = error.map(ImageError::to_string);
    if let Some(error) = &mut error {
        error.truncate(error.floor_char_boundary(CHECKPOINT_ERROR_BYTES_MAX));
    }
    if services.namespace.read(|namespace| namespace.checkpoints().has_report(&me.name, error.as_ref())) {
        return;
    }
    if let Err(error) = services.namespace.run(&Command::ReportCheckpoint { node: me.name.clone(), error }) {
        tracing::warn!(%error, "cannot tell the other members about this node's checkpoints");
    }
}
