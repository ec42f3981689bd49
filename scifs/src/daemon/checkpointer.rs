//! The thread that writes the checkpoints of a node with `state=`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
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

#[derive(Debug, Default)]
struct State {
    status: StateStatus,
    is_requested: bool,
    is_stopped: bool,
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
    state: Mutex<State>,
    changed: Condvar,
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
        let state = Mutex::new(State { status, ..State::default() });
        let checkpointer = Arc::new(Self { dir, state, changed: Condvar::new() });
        let this = Arc::clone(&checkpointer);
        let run = move || {
            while this.wait_until_due() {
                this.checkpoint(&source);
            }
        };
        let thread = std::thread::Builder::new().name("checkpointer".into()).spawn(run);
        thread.map(|_| checkpointer).map_err(|source| StateError::Io { dir: path, source })
    }

    pub(super) fn status(&self) -> StateStatus {
        self.state.lock().status.clone()
    }

    /// Requests a checkpoint that starts after this call. The status has a `progress` until it has ended.
    pub(super) fn request(&self) {
        let mut state = self.state.lock();
        if !state.is_stopped {
            state.is_requested = true;
            state.status.progress.get_or_insert_default();
            self.changed.notify_all();
        }
    }

    /// Prevents further checkpoints.
    pub(super) fn stop(&self) {
        self.state.lock().is_stopped = true;
        self.changed.notify_all();
    }

    /// Returns false once the checkpointer is stopped.
    fn wait_until_due(&self) -> bool {
        let (mut state, is_idle) =
            (self.state.lock(), |state: &mut State| !state.is_requested && !state.is_stopped);
        match self.dir.config.interval {
            Some(interval) => {
                _ = self.changed.wait_while_until(&mut state, is_idle, Instant::now() + interval)
            }
            None => self.changed.wait_while(&mut state, is_idle),
        }
        state.is_requested = false;
        state.status.progress = (!state.is_stopped).then(Progress::default);
        !state.is_stopped
    }

    fn checkpoint(&self, source: &dyn Source) {
        let (path, options) = (self.dir.image_path(), WriteOptions { full: false, keep_unrelated: true });
        let (start, mut on_progress) =
            (Instant::now(), |progress| self.state.lock().status.progress = Some(progress));
        let result = loop {
            match image::write(source, &path, options, &mut on_progress) {
                Err(ImageError::Locked(_)) if start.elapsed() < LOCK_TIMEOUT => {
                    std::thread::sleep(RETRY_INTERVAL)
                }
                result => break result,
            }
        };
        let mut state = self.state.lock();
        match result {
            Ok(summary) => (state.status.last, state.status.error) = (Some(summary), None),
            Err(error) => {
                tracing::error!("checkpoint failed: {error}");
                state.status.error = Some(error.to_string());
            }
        }
        state.status.progress = state.is_requested.then(Progress::default);
    }
}
