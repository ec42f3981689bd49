//! Keeps the addresses of the other members in `state=`. After a restart, the node asks them whether the
//! cluster is still running before it creates another from its image. Once the cluster has ended, the file
//! records that instead.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use scios::NodeId;
use scios::cluster::{ClusterPhase, View};
use scios::timer::Task;

const FILE_NAME: &str = "members";

/// Precedes the ID of a cluster that has ended.
const ENDED_PREFIX: &str = "ended=";

/// What a node knew about its cluster when it stopped.
#[derive(Debug, Default)]
pub(super) struct LastCluster {
    /// The addresses of the other members.
    pub(super) members: Vec<String>,
    /// The ID of the cluster, if it had ended. There are no members then.
    pub(super) ended: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Roster {
    /// The contents of the file, according to the latest view.
    current: Mutex<String>,
    /// Absent without `state=`, and while the node starts. The lock is held while the file is written.
    file: Mutex<Option<RosterFile>>,
    /// Saves the addresses, because views arrive on threads that must not block.
    saver: Task,
}

#[derive(Debug)]
struct RosterFile {
    dir: PathBuf,
    /// What the file is known to hold.
    saved: Option<String>,
}

impl Roster {
    /// Returns what was saved in `dir`.
    pub(super) fn read(dir: &Path) -> io::Result<LastCluster> {
        let text = match fs::read_to_string(dir.join(FILE_NAME)) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
            Err(error) => return Err(error),
        };
        let mut last = LastCluster::default();
        for line in text.split_whitespace() {
            match line.strip_prefix(ENDED_PREFIX) {
                Some(cluster) => last.ended = cluster.parse().ok(),
                None => last.members.push(line.into()),
            }
        }
        Ok(last)
    }

    /// Saves the addresses in `dir`, now and whenever they change.
    pub(super) fn keep_in(self: &Arc<Self>, dir: &Path) -> io::Result<()> {
        let weak = Arc::downgrade(self);
        self.saver.start("roster", None, move || {
            if let Some(roster) = weak.upgrade() {
                roster.save();
            }
        })?;
        *self.file.lock() = Some(RosterFile { dir: dir.into(), saved: None });
        self.save();
        Ok(())
    }

    pub(super) fn on_view(&self, own: NodeId, view: &View) {
        let mut lines = String::new();
        if view.phase == ClusterPhase::Ended {
            // The cluster cannot be running anywhere, but a member that was cut off may still wait for it.
            lines = format!("{ENDED_PREFIX}{}\n", view.cluster);
        } else {
            for member in view.contributors().filter(|member| member.id != own) {
                lines += &member.address;
                lines.push('\n');
            }
        }
        *self.current.lock() = lines;
        self.saver.request();
    }

    /// Brings the file up to date. Blocks.
    pub(super) fn save(&self) {
        let Some(file) = &mut *self.file.lock() else { return };
        let current = self.current.lock().clone();
        if file.saved.as_ref() == Some(&current) {
            return;
        }
        match file.replace(&current) {
            Ok(()) => file.saved = Some(current),
            Err(error) => tracing::error!(
                "cannot record the members in {}: {error}; repair the disk, or this node may create a second \
                 cluster after a restart",
                file.dir.display()
            ),
        }
    }
}

impl RosterFile {
    fn replace(&self, lines: &str) -> io::Result<()> {
        // The nodes of a development cluster share the directory.
        let temporary = self.dir.join(format!("{FILE_NAME}.{}", std::process::id()));
        // A crash may have left this name behind.
        let _ = fs::remove_file(&temporary);
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&temporary)?;
        let written = file.write_all(lines.as_bytes()).and_then(|()| file.sync_all());
        if let Err(error) = written.and_then(|()| fs::rename(&temporary, self.dir.join(FILE_NAME))) {
            let _ = fs::remove_file(&temporary);
            return Err(error);
        }
        File::open(&self.dir)?.sync_all()
    }
}
