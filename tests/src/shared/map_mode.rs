//! Selects how workers map files (`--surfaces`): through the FUSE path, or through the userfaultfd fast path
//! by running under `scifs exec`. Every mapping is checked against `/proc/self/smaps`. Both paths are
//! coherent, so a silent fallback to FUSE would otherwise pass without testing the fast path.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::os::fd::AsFd;
use std::path::PathBuf;

use clap::ValueEnum;

use super::mapped::{Access, Mapped};
use super::subprocess::Worker;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, ValueEnum)]
pub enum MapMode {
    /// FUSE path: the kernel's page cache
    File,
    /// Fast path: the daemon's memory, through userfaultfd
    Vm,
}

impl MapMode {
    pub fn name(self) -> &'static str {
        match self {
            MapMode::File => "file",
            MapMode::Vm => "vm",
        }
    }

    /// Opens a file so that it can be mapped in this mode. With O_RDONLY, `scifs exec` would reopen it.
    pub fn open(self, path: &std::path::Path, access: Access) -> io::Result<File> {
        File::options()
            .read(true)
            .write(self == MapMode::Vm || matches!(access, Access::ReadWrite))
            .open(path)
    }

    /// Creates a shared mapping and verifies that it uses this mode.
    pub fn map(self, file: impl AsFd, bytes: usize, access: Access) -> io::Result<Mapped> {
        let mapped = Mapped::shared(file, bytes, access)?;
        self.check(mapped.address())?;
        Ok(mapped)
    }

    pub fn check(self, address: usize) -> io::Result<()> {
        self.check_in("self", address)
    }

    /// Verifies the mode of a mapping of the process whose directory in `/proc` has the given name.
    pub fn check_in(self, process: &str, address: usize) -> io::Result<()> {
        let seen = VmaInfo::find(address, BufReader::new(File::open(format!("/proc/{process}/smaps"))?))?;
        let matches = match self {
            MapMode::File => !seen.is_memfd,
            MapMode::Vm => seen.is_memfd && seen.has_uffd,
        };
        if matches {
            return Ok(());
        }
        let detail = format!("expected a {} mapping, found {seen:?}", self.name());
        Err(io::Error::other(detail))
    }
}

/// Properties of a mapping, parsed from smaps.
#[derive(Debug, PartialEq, Eq)]
struct VmaInfo {
    path: String,
    /// Backed by a memfd rather than by a file on a mount.
    is_memfd: bool,
    /// Registered with a userfaultfd.
    has_uffd: bool,
}

impl VmaInfo {
    fn find(address: usize, smaps: impl BufRead) -> io::Result<Self> {
        let mut found: Option<Self> = None;
        for line in smaps.lines() {
            let line = line?;
            let mut tokens = line.split_ascii_whitespace();
            let first = tokens.next().unwrap_or_default();
            if let Some(range) = range(first) {
                if found.is_some() {
                    break;
                }
                let path: Vec<_> = tokens.skip(4).collect();
                let path = path.join(" ");
                let is_memfd = path.starts_with("/memfd:");
                found = range.contains(&address).then_some(Self { path, is_memfd, has_uffd: false });
            } else if let ("VmFlags:", Some(kind)) = (first, &mut found) {
                kind.has_uffd = tokens.any(|flag| matches!(flag, "um" | "ui"));
            }
        }
        found.ok_or_else(|| io::Error::other(format!("nothing is mapped at {address:#x}")))
    }
}

fn range(word: &str) -> Option<std::ops::Range<usize>> {
    let (start, end) = word.split_once('-')?;
    let number = |text| usize::from_str_radix(text, 16).ok();
    Some(number(start)?..number(end)?)
}

/// The mapping modes of a run, assigned to workers round-robin.
#[derive(Clone, Debug, clap::Args)]
pub struct MapModes {
    /// Mapping modes, assigned to processes round-robin: FUSE (file) or `scifs exec` (vm)
    #[arg(long = "surfaces", value_delimiter = ',', default_value = "file")]
    modes: Vec<MapMode>,
    /// Path of the scifs binary for `vm` (default: next to this executable)
    #[arg(long)]
    scifs: Option<PathBuf>,
}

/// Placement of cooperating processes on nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Placement {
    /// All on one node
    Same,
    /// Spread over all nodes
    Different,
}

impl Placement {
    /// Returns how many of the available nodes to use.
    pub fn node_count(self, nodes: usize) -> usize {
        if self == Placement::Same { 1 } else { nodes }
    }

    pub fn option(self) -> &'static str {
        if self == Placement::Same { "--place same" } else { "--place different" }
    }
}

impl MapModes {
    pub fn at(&self, index: usize) -> MapMode {
        self.modes.get(index % self.modes.len().max(1)).copied().unwrap_or(MapMode::File)
    }

    pub fn distinct(&self) -> Vec<MapMode> {
        let mut list = self.modes.clone();
        list.sort_unstable();
        list.dedup();
        list
    }

    /// Returns the number of rotations of the round-robin assignment.
    pub fn rotations(&self) -> usize {
        if self.distinct().len() > 1 { self.modes.len() } else { 1 }
    }

    /// Returns the mode of a process, such that round-robin placement gives every node every mode.
    pub fn for_process(&self, process: usize, nodes: usize) -> MapMode {
        let nodes = nodes.max(1);
        let shift = if nodes.is_multiple_of(self.rotations()) { process / nodes } else { 0 };
        self.at(process + shift)
    }

    /// Spawns this executable as a worker: `SUBCOMMAND --surface MODE ARGUMENTS`.
    pub fn start(&self, mode: MapMode, subcommand: &str, arguments: &[String]) -> io::Result<Worker> {
        let this = std::env::current_exe()?;
        let mut all = vec![subcommand.to_owned(), "--surface".into(), mode.name().into()];
        all.extend_from_slice(arguments);
        if mode == MapMode::File {
            return Worker::spawn(&this, &all);
        }
        let default_path = || this.with_file_name("scifs");
        let scifs = self.scifs.clone().unwrap_or_else(default_path);
        let mut exec = vec!["exec".to_owned(), "--".into(), this.display().to_string()];
        exec.append(&mut all);
        Worker::spawn(&scifs, &exec).map_err(|error| {
            io::Error::new(error.kind(), format!("{}: {error}; see --scifs", scifs.display()))
        })
    }

    /// Formats the command-line option that reproduces this selection.
    pub fn options(&self) -> String {
        let names: Vec<_> = self.modes.iter().map(|mode| mode.name()).collect();
        format!("--surfaces {}", names.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMAPS: &str = "\
7f0000000000-7f0000004000 rw-s 00000000 00:01 5      /memfd:scifs (deleted)
Rss:                   4 kB
VmFlags: rd wr sh mr mw me ms um uw sd
7f0000004000-7f0000008000 rw-s 00000000 00:2a 7      /mnt/a file
Rss:                   4 kB
VmFlags: rd wr sh mr mw me ms sd
";

    #[test]
    fn smaps_identifies_the_mapping_mode() {
        let kind = |address| VmaInfo::find(address, SMAPS.as_bytes()).unwrap();
        let vm = kind(0x7f00_0000_3fff);
        assert!(vm.is_memfd && vm.has_uffd, "{vm:?}");
        let file = VmaInfo { path: "/mnt/a file".into(), is_memfd: false, has_uffd: false };
        assert_eq!(kind(0x7f00_0000_4000), file);
        assert!(VmaInfo::find(0x1000, SMAPS.as_bytes()).is_err());
    }

    #[test]
    fn wrong_mapping_mode_is_rejected() {
        let file = rustix::fs::memfd_create("other", rustix::fs::MemfdFlags::CLOEXEC).unwrap();
        rustix::fs::ftruncate(&file, 4096).unwrap();
        for mode in [MapMode::File, MapMode::Vm] {
            assert!(mode.map(&file, 4096, Access::Read).is_err(), "{mode:?}");
        }
    }

    #[test]
    fn every_node_gets_every_mode() {
        let modes = MapModes { modes: vec![MapMode::File, MapMode::Vm], scifs: None };
        for nodes in [2, 3, 4] {
            let seen: std::collections::HashSet<_> =
                (0..12).map(|process| (process % nodes, modes.for_process(process, nodes))).collect();
            assert_eq!(seen.len(), 2 * nodes);
        }
        assert_ne!(modes.for_process(0, 1), modes.for_process(1, 1));
    }
}
