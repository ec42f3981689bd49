//! Executes steps in a worker process and verifies each one from a randomly chosen witness mount.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use rustix::fs::{FallocateFlags, OFlags, SeekFrom, fallocate, seek};
use rustix::io::Errno;

use super::lockstep::{Participant, Task};
use super::model::Model;
use super::steps::{Op, PAGE, Step, Steps};
use crate::shared::map_mode::MapMode;
use crate::shared::mapped::{Access, Mapped};
use crate::shared::subprocess;

/// Number of steps between comparisons of the whole file.
const COMPARE_ALL_EVERY: usize = 64;
/// Bytes compared on either side of a step's range.
const COMPARE_MARGIN: u64 = 2 * PAGE;

/// Runs the worker loop. A worker executes either whole sequences or the steps of one mount.
pub fn serve(mode: MapMode, progress: &Path, dirs: &[PathBuf]) -> io::Result<()> {
    let progress = File::options().read(true).write(true).open(progress)?;
    let progress = Mapped::shared(progress, PAGE as usize, Access::ReadWrite)?;
    let mut runs = 0;
    let mut participant: Option<Participant> = None;
    subprocess::serve(|line| match Task::parse(line).ok_or_else(|| format!("invalid request: {line}"))? {
        Task::RunAll(request) => {
            let list = Steps::new(request.seed, request.count, dirs.len(), request.maps);
            runs += 1;
            let name = format!("fsxr-{}-{runs}", std::process::id());
            let result = execute(mode, &request, &list, &progress, dirs, &name);
            // Remove the file even if a step failed.
            std::fs::remove_file(dirs[0].join(&name)).map_err(|error| error.to_string())?;
            result.map(|()| "done".into())
        }
        Task::Join { node, name, request } => {
            participant = None;
            participant = Some(join(mode, dirs, (node, &name), &request)?);
            Ok("joined".into())
        }
        Task::Phase { at, phase } => {
            let participant = participant.as_mut().ok_or("received a step before joining a run")?;
            participant.run_phase(at, phase).map(|()| "done".into()).map_err(|error| format!("{at}: {error}"))
        }
        Task::Leave => {
            participant = None;
            Ok("left".into())
        }
    })
}

fn join(
    mode: MapMode,
    dirs: &[PathBuf],
    (node, name): (usize, &str),
    request: &Request,
) -> Result<Participant, String> {
    Participant::new(mode, dirs, node, name, request).map_err(|error| error.to_string())
}

fn execute(
    mode: MapMode,
    request: &Request,
    list: &Steps,
    progress: &Mapped,
    dirs: &[PathBuf],
    name: &str,
) -> Result<(), String> {
    let mut executor =
        Executor::new(mode, dirs, name, request.maps, list.size_max).map_err(|error| error.to_string())?;
    for step in request.kept.iter().filter_map(|index| list.steps.get(*index)) {
        progress.word(0).store(step.index as u64 + 1, Ordering::SeqCst);
        executor.step(step).map_err(|error| format!("{}: {error}", step.index))?;
    }
    executor.compare_all(0).map_err(|error| format!("final comparison: {error}"))
}

/// Identifies a generated sequence and the indices of the steps to execute (`kept`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub seed: u64,
    pub count: usize,
    pub maps: bool,
    pub kept: Vec<usize>,
}

impl Request {
    pub fn to_line(&self) -> String {
        let kept: Vec<_> = self.kept.iter().map(usize::to_string).collect();
        format!("{} {} {} {}", self.seed, self.count, self.maps, kept.join(","))
    }

    pub fn parse(line: &str) -> Option<Self> {
        let mut tokens = line.split(' ');
        let seed = tokens.next()?.parse().ok()?;
        let count = tokens.next()?.parse().ok()?;
        let maps = tokens.next()?.parse().ok()?;
        let kept = tokens.next()?.split(',').map(|index| index.parse().ok()).collect::<Option<_>>()?;
        Some(Self { seed, count, maps, kept })
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum StepError {
    #[error("{0}")]
    Call(#[from] io::Error),
    #[error("{0}")]
    Errno(#[from] Errno),
    #[error("{via} on node {node}: byte {position:#x} is {found:#04x}, expected {expected:#04x}")]
    Byte { via: &'static str, node: usize, position: u64, found: u8, expected: u8 },
    #[error("{via} on node {node} at {at:#x}: got {found} bytes, expected {expected}")]
    Short { via: &'static str, node: usize, at: u64, found: usize, expected: usize },
    #[error("node {node}: size is {found:#x}, expected {expected:#x}")]
    Size { node: usize, found: u64, expected: u64 },
    #[error("node {node}: {op:?} from {at:#x} returned {result:?}, which contradicts the contents")]
    Seek { node: usize, op: Op, at: u64, result: Option<u64> },
}

/// The file's descriptors and mappings on one mount. The read-only mapping lasts for the whole run and covers
/// the maximum file size, so it observes pages across truncation and re-extension.
pub(super) struct OpenFile {
    mode: MapMode,
    path: PathBuf,
    reader: File,
    read_mapping: Mapped,
    writer: Option<Writer>,
}

struct Writer {
    file: File,
    append: File,
    mapped: Mapped,
}

impl OpenFile {
    pub(super) fn open(mode: MapMode, path: PathBuf, size_max: u64) -> io::Result<Self> {
        let reader = mode.open(&path, Access::Read)?;
        let read_mapping = mode.map(&reader, size_max as usize, Access::Read)?;
        Ok(Self { mode, path, reader, read_mapping, writer: None })
    }

    fn writer(&mut self) -> io::Result<&mut Writer> {
        let writer = match self.writer.take() {
            Some(writer) => writer,
            None => {
                let file = File::options().read(true).write(true).open(&self.path)?;
                let append = File::options().append(true).open(&self.path)?;
                let mapped = self.mode.map(&file, self.read_mapping.len(), Access::ReadWrite)?;
                Writer { file, append, mapped }
            }
        };
        Ok(self.writer.insert(writer))
    }

    /// Selects a descriptor. Steps use the writable one if it is open; witnesses always use the read-only
    /// one.
    fn file(&self, witness: bool) -> &File {
        self.writer.as_ref().filter(|_| !witness).map_or(&self.reader, |writer| &writer.file)
    }

    fn mapped(&self, witness: bool) -> &Mapped {
        self.writer.as_ref().filter(|_| !witness).map_or(&self.read_mapping, |writer| &writer.mapped)
    }
}

pub(super) struct Executor {
    /// The mounts that this process accesses, by node index.
    pub(super) nodes: BTreeMap<usize, OpenFile>,
    model: Model,
    maps: bool,
    steps: usize,
}

impl Executor {
    /// Creates an executor for an existing empty file that is open on `nodes`.
    pub(super) fn with_nodes(nodes: BTreeMap<usize, OpenFile>, maps: bool, size_max: u64) -> Self {
        Self { nodes, model: Model::new(size_max), maps, steps: 0 }
    }

    fn new(mode: MapMode, dirs: &[PathBuf], name: &str, maps: bool, size_max: u64) -> io::Result<Self> {
        File::create_new(dirs.first().ok_or(io::ErrorKind::NotFound)?.join(name))?;
        let open =
            |(node, dir): (usize, &PathBuf)| Ok((node, OpenFile::open(mode, dir.join(name), size_max)?));
        let nodes = dirs.iter().enumerate().map(open).collect::<io::Result<_>>()?;
        Ok(Self::with_nodes(nodes, maps, size_max))
    }

    fn step(&mut self, step: &Step) -> Result<(), StepError> {
        self.perform(step)?;
        self.update_model(step);
        self.witness(step)
    }

    pub(super) fn update_model(&mut self, step: &Step) {
        self.model.apply(step);
        self.steps += 1;
    }

    pub(super) fn witness(&self, step: &Step) -> Result<(), StepError> {
        self.compare_size(step.witness)?;
        if self.steps.is_multiple_of(COMPARE_ALL_EVERY) {
            return self.compare_all(step.witness);
        }
        let at = step.at.saturating_sub(COMPARE_MARGIN);
        self.compare(
            (step.witness, true),
            step.witness_maps,
            at,
            (step.bytes + 2 * COMPARE_MARGIN).min(16 * PAGE),
        )
    }

    pub(super) fn perform(&mut self, step: &Step) -> Result<(), StepError> {
        let node = self.nodes.get_mut(&step.node).ok_or(Errno::BADF)?;
        match step.op {
            Op::Read => self.compare((step.node, false), false, step.at, step.bytes)?,
            Op::MapRead => self.compare((step.node, false), true, step.at, step.bytes)?,
            Op::Write => node.writer()?.file.write_all_at(&pattern(step, step.at, step.bytes), step.at)?,
            Op::MapWrite => {
                let bytes = self.model.range(step.at, step.bytes).len() as u64;
                node.writer()?.mapped.copy_to(step.at as usize, &pattern(step, step.at, bytes));
            }
            Op::Append => {
                let data = pattern(step, self.model.size(), self.model.append_len(step));
                io::Write::write_all(&mut node.writer()?.append, &data)?;
            }
            Op::Resize => node.writer()?.file.set_len(step.at)?,
            Op::OpenTruncate => drop(File::options().write(true).truncate(true).open(&node.path)?),
            Op::Punch => {
                let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
                fallocate(&node.writer()?.file, flags, step.at, step.bytes)?;
            }
            Op::Allocate => fallocate(&node.writer()?.file, FallocateFlags::empty(), step.at, step.bytes)?,
            Op::AllocateKeepingSize => {
                fallocate(&node.writer()?.file, FallocateFlags::KEEP_SIZE, step.at, step.bytes)?
            }
            Op::Fsync => node.file(false).sync_all()?,
            Op::Msync => node.mapped(false).sync()?,
            Op::CloseWriter => node.writer = None,
            Op::Reopen | Op::ReopenDirect => {
                let flags = if step.op == Op::Reopen { OFlags::empty() } else { OFlags::DIRECT };
                let mut options = File::options();
                options.read(true).write(true).custom_flags(flags.bits() as i32);
                let file = options.open(&node.path)?;
                node.writer()?.file = file;
            }
            Op::SeekData | Op::SeekHole => self.seek(step)?,
        }
        Ok(())
    }

    fn seek(&self, step: &Step) -> Result<(), StepError> {
        let from = if step.op == Op::SeekData { SeekFrom::Data(step.at) } else { SeekFrom::Hole(step.at) };
        let result = match seek(self.node(step.node)?.file(false), from) {
            Ok(position) => Some(position),
            Err(Errno::NXIO) => None,
            Err(error) => return Err(error.into()),
        };
        let valid = match step.op {
            Op::SeekData => self.model.is_valid_seek_data(step.at, result),
            _ => self.model.is_valid_seek_hole(step.at, result),
        };
        if valid {
            Ok(())
        } else {
            Err(StepError::Seek { node: step.node, op: step.op, at: step.at, result })
        }
    }

    fn node(&self, node: usize) -> Result<&OpenFile, Errno> {
        self.nodes.get(&node).ok_or(Errno::BADF)
    }

    fn compare_size(&self, node: usize) -> Result<(), StepError> {
        let found = self.node(node)?.reader.metadata()?.len();
        let expected = self.model.size();
        if found == expected { Ok(()) } else { Err(StepError::Size { node, found, expected }) }
    }

    pub(super) fn compare_all(&self, node: usize) -> Result<(), StepError> {
        self.compare_size(node)?;
        let everything = self.model.size();
        self.compare((node, true), false, 0, everything.max(1))?;
        if self.maps { self.compare((node, true), true, 0, everything) } else { Ok(()) }
    }

    fn compare(
        &self,
        (node, witness): (usize, bool),
        maps: bool,
        at: u64,
        bytes: u64,
    ) -> Result<(), StepError> {
        let handles = self.node(node)?;
        let expected = self.model.range(at, bytes);
        let mut found = vec![0; expected.len()];
        let via = if maps { "mapping" } else { "read" };
        if maps {
            handles.mapped(witness).copy_from(at as usize, &mut found);
            self.compare_tail((node, witness), at + bytes)?;
        } else {
            found.resize(bytes as usize, 0);
            let read = read_up_to(handles.file(witness), &mut found, at)?;
            if read != expected.len() {
                return Err(StepError::Short { via, node, at, found: read, expected: expected.len() });
            }
        }
        match expected.iter().zip(&found).position(|(expected, found)| expected != found) {
            None => Ok(()),
            Some(index) => Err(StepError::Byte {
                via,
                node,
                position: at + index as u64,
                found: found[index],
                expected: expected[index],
            }),
        }
    }

    /// Checks that the last page reads as zeros beyond EOF.
    fn compare_tail(&self, (node, witness): (usize, bool), end: u64) -> Result<(), StepError> {
        let size = self.model.size();
        if end < size || size == 0 {
            return Ok(());
        }
        let mut tail = vec![0; self.model.tail() as usize];
        self.node(node)?.mapped(witness).copy_from(size as usize, &mut tail);
        match tail.iter().position(|byte| *byte != 0) {
            None => Ok(()),
            Some(index) => Err(StepError::Byte {
                via: "mapping beyond EOF",
                node,
                position: size + index as u64,
                found: tail[index],
                expected: 0,
            }),
        }
    }
}

fn pattern(step: &Step, at: u64, bytes: u64) -> Vec<u8> {
    (at..at + bytes).map(|position| step.byte(position)).collect()
}

fn read_up_to(file: &File, into: &mut [u8], at: u64) -> io::Result<usize> {
    let mut done = 0;
    while done < into.len() {
        match file.read_at(&mut into[done..], at + done as u64)? {
            0 => break,
            more => done += more,
        }
    }
    Ok(done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_round_trips() {
        let request = Request { seed: 7, count: 100, maps: true, kept: vec![0, 5, 99] };
        assert_eq!(Request::parse(&request.to_line()), Some(request));
        assert_eq!(Request::parse("1 2 true x"), None);
    }

    #[test]
    fn corruption_is_detected_by_read_and_mmap() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().to_path_buf();
        let mut executor =
            Executor::new(MapMode::File, &[dir.clone(), dir.clone()], "file", true, 16 * PAGE).unwrap();
        let step =
            Step { index: 1, node: 0, op: Op::Write, at: 5, bytes: 5000, witness: 1, witness_maps: true };
        executor.step(&step).unwrap();
        executor.compare_all(1).unwrap();
        File::options().write(true).open(dir.join("file")).unwrap().write_all_at(&[0], 4097).unwrap();
        for maps in [false, true] {
            let found = executor.compare((1, true), maps, 0, 9000).map_err(|error| error.to_string());
            assert!(found.as_ref().is_err_and(|error| error.contains("byte 0x1001 is 0x00")), "{found:?}");
        }
        File::options().write(true).open(dir.join("file")).unwrap().set_len(5004).unwrap();
        assert!(executor.compare_size(1).is_err() && executor.compare((1, true), false, 0, 9000).is_err());
    }
}
