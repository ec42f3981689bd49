//! Names the bytes of the rows that are in a shared heap.

use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::thread;
use std::time::{Duration, Instant};

use serde::Serialize;

use super::Row;
use scifs_control::files::Inode;
use scifs_control::reports::hot::{ByteRange, ByteRanges, HotRow};
use scifs_launcher::naming::{Namer, PAGE_BYTES, Part, Suspects};

/// The rows that have no names after this time keep their offsets.
const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Serialize)]
pub(super) struct RowNames {
    /// Keyed by the name of the node.
    pub(super) writes: BTreeMap<String, Vec<Part>>,
    pub(super) overlap: Vec<Part>,
    /// What the pages hold, whether or not it was written.
    pub(super) contents: Vec<Part>,
    #[serde(skip)]
    pub(super) suspects: Suspects,
    #[serde(skip)]
    is_java: bool,
}

impl RowNames {
    fn new(namer: &mut Namer, row: &HotRow) -> Self {
        let moves = (row.transfers + row.diffs) / row.pages;
        let mut written = |bytes: &ByteRanges| {
            let offsets = |range: &ByteRange| range.offset as usize..(range.offset + range.length) as usize;
            namer.written(&bytes.ranges.iter().map(offsets).collect::<Vec<Range<usize>>>(), moves)
        };
        let writes: BTreeMap<_, _> =
            row.nodes.iter().map(|(name, node)| (name.clone(), written(&node.writes))).collect();
        let overlap = written(&row.overlap);
        let start = row.offset as usize;
        let contents = namer.contents(&(start..start + row.pages as usize * PAGE_BYTES));
        let suspects =
            Suspects::new(writes.values().flatten().cloned().collect(), overlap.clone(), row.sharing);
        Self { writes, overlap, contents, suspects, is_java: namer.is_java() }
    }

    /// Returns advice in the terms of Java, for the most specific thing that is known about the row.
    fn java_advice(&self, row: &HotRow) -> Option<&'static str> {
        if !self.is_java {
            return None;
        }
        let part = self.suspects.parts.first().or(self.contents.first())?;
        Some(scifs_launcher::advice(part, self.suspects.sharing, row.diffs > 0))
    }
}

pub(super) fn add(rows: &mut [Row]) {
    let wanted: Vec<_> = rows.iter().map(|row| (row.path.clone(), row.hot.clone())).collect();
    let (sender, results) = crossbeam_channel::unbounded();
    // A read blocks while the page's owner does.
    thread::spawn(move || {
        let mut namers = BTreeMap::new();
        for (path, row) in wanted {
            let namer = namers.entry(row.inode).or_insert_with(|| open(&path?, row.inode));
            // The receiver is gone after the timeout.
            let _ = sender.send(namer.as_mut().map(|namer| RowNames::new(namer, &row)));
        }
    });
    let deadline = Instant::now() + TIMEOUT;
    for row in rows {
        let Ok(names) = results.recv_deadline(deadline) else { return };
        if let Some(advice) = names.as_ref().and_then(|names| names.java_advice(&row.hot)) {
            row.advice = advice;
        }
        row.names = names;
    }
}

fn open(path: &str, inode: Inode) -> Option<Namer> {
    // Another user may have replaced the file since its path was found.
    let file =
        File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path).ok()?;
    if file.metadata().ok()?.ino() != inode {
        return None;
    }
    Namer::open(file)
}
