//! Measures how much memory this process may still take before the kernel kills something.
//!
//! The machine is one *scope*, and so is each control group with a limit that the process is in. All that the
//! kernel cannot drop counts as used, whichever process has it. Swap does not count as memory.

pub mod tcp;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

const MEMINFO: &str = "/proc/meminfo";
const MEMBERSHIP: &str = "/proc/self/cgroup";
/// The longest of the files has about 2 KiB.
const TEXT_BYTES_MAX: usize = 8 << 10;

/// The names of a version of the memory controller.
#[derive(Debug, PartialEq, Eq)]
struct Controller {
    limit: &'static str,
    usage: &'static str,
}

const VERSION_1: Controller = Controller { limit: "memory.limit_in_bytes", usage: "memory.usage_in_bytes" };
const VERSION_2: Controller = Controller { limit: "memory.max", usage: "memory.current" };
/// The mount points of the v2, hybrid and v1 layouts.
const HIERARCHIES: [(&str, &Controller); 3] = [
    ("/sys/fs/cgroup", &VERSION_2),
    ("/sys/fs/cgroup/unified", &VERSION_2),
    ("/sys/fs/cgroup/memory", &VERSION_1),
];
/// The lines of `memory.stat` that count what the kernel can drop. Version 1 includes the descendants only in
/// the lines with the prefix.
const DROPPABLE_1: [&str; 2] = ["total_active_file", "total_inactive_file"];
const DROPPABLE_2: [&str; 3] = ["active_file", "inactive_file", "slab_reclaimable"];

/// The open files of a control group with a limit.
#[derive(Debug)]
pub struct Group {
    pub limit_bytes: u64,
    pub usage: File,
    pub statistics: File,
}

/// A reading opens no file, so it works without free descriptors and after chroot(2).
#[derive(Debug)]
pub struct Gauge {
    pub meminfo: File,
    pub groups: Vec<Group>,
}

/// The memory of one scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reading {
    pub limit_bytes: u64,
    pub free_bytes: u64,
    pub is_cgroup: bool,
}

impl Reading {
    /// Returns what must stay free for code, the page cache and the kernel's buffers.
    pub fn reserve_bytes(&self) -> u64 {
        (self.limit_bytes / 16).clamp(24 << 20, 1 << 30)
    }

    /// Returns how much may still be allocated. It is negative if some of the reserve is in use.
    pub fn room_bytes(&self) -> i64 {
        self.free_bytes.cast_signed() - self.reserve_bytes().cast_signed()
    }
}

impl Gauge {
    pub fn open() -> io::Result<Self> {
        let mut gauge = Self { meminfo: File::open(MEMINFO)?, groups: Vec::new() };
        let total_bytes = gauge.read_machine()?.limit_bytes;
        for (directory, controller) in directories(&fs::read_to_string(MEMBERSHIP).unwrap_or_default()) {
            let limit = fs::read_to_string(directory.join(controller.limit)).unwrap_or_default();
            if let Ok(limit_bytes) = limit.trim().parse()
                && limit_bytes < total_bytes
            {
                let usage = File::open(directory.join(controller.usage))?;
                let statistics = File::open(directory.join("memory.stat"))?;
                gauge.groups.push(Group { limit_bytes, usage, statistics });
            }
        }
        Ok(gauge)
    }

    /// Returns the lowest limit of the control groups, if any is below the machine's memory.
    pub fn cgroup_limit_bytes(&self) -> Option<u64> {
        self.groups.iter().map(|group| group.limit_bytes).min()
    }

    /// Returns the scope with the least room.
    pub fn read(&self) -> io::Result<Reading> {
        let mut tightest = self.read_machine()?;
        for group in &self.groups {
            let reading = group.read()?;
            if reading.room_bytes() < tightest.room_bytes() {
                tightest = reading;
            }
        }
        Ok(tightest)
    }

    pub fn read_machine(&self) -> io::Result<Reading> {
        let text = read_text(&self.meminfo)?;
        let bytes = |name| field(&text, name).and_then(|kibibytes| kibibytes.checked_mul(1024));
        match (bytes("MemTotal:"), bytes("MemAvailable:")) {
            (Some(limit_bytes), Some(free_bytes)) => {
                Ok(Reading { limit_bytes, free_bytes, is_cgroup: false })
            }
            _ => Err(io::Error::other(format!("{MEMINFO} lacks MemTotal or MemAvailable"))),
        }
    }
}

impl Group {
    fn read(&self) -> io::Result<Reading> {
        let droppable = droppable_bytes(&read_text(&self.statistics)?);
        let usage: u64 = read_text(&self.usage)?.trim().parse().map_err(io::Error::other)?;
        let free_bytes = self.limit_bytes.saturating_sub(usage.saturating_sub(droppable));
        Ok(Reading { limit_bytes: self.limit_bytes, free_bytes, is_cgroup: true })
    }
}

fn read_text(file: &File) -> io::Result<String> {
    let mut bytes = [0; TEXT_BYTES_MAX];
    let count = file.read_at(&mut bytes, 0)?;
    Ok(String::from_utf8_lossy(&bytes[..count]).into_owned())
}

/// Returns the number that follows a name at the start of a line.
fn field(text: &str, name: &str) -> Option<u64> {
    let mut lines = text.lines().map(str::split_whitespace);
    lines.find_map(|mut words| if words.next() == Some(name) { words.next()?.parse().ok() } else { None })
}

fn droppable_bytes(statistics: &str) -> u64 {
    let names: &[&str] =
        if field(statistics, DROPPABLE_1[0]).is_some() { &DROPPABLE_1 } else { &DROPPABLE_2 };
    names.iter().filter_map(|name| field(statistics, name)).sum()
}

/// Lists the possible directories of the groups in /proc/self/cgroup and of their ancestors, whose limits
/// apply too. In a container, only that of the root may exist.
fn directories(membership: &str) -> Vec<(PathBuf, &'static Controller)> {
    let mut found = Vec::new();
    for line in membership.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(names), Some(group)) = (fields.next(), fields.next()) else { continue };
        let version = match names {
            "" => &VERSION_2,
            _ if names.split(',').any(|name| name == "memory") => &VERSION_1,
            _ => continue,
        };
        for (root, controller) in HIERARCHIES.into_iter().filter(|(_, controller)| *controller == version) {
            let ancestors = Path::new(group.trim_start_matches('/')).ancestors();
            found.extend(ancestors.map(|group| (Path::new(root).join(group), controller)));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_has_memory() {
        let reading = Gauge::open().unwrap().read().unwrap();
        assert!((1..=reading.limit_bytes).contains(&reading.free_bytes), "{reading:?}");
    }

    #[test]
    fn a_field_needs_its_whole_name_and_a_number() {
        assert_eq!(field("MemTotal:       24684084 kB\nMemFree: 1 kB\n", "MemTotal:"), Some(24_684_084));
        assert_eq!(field("inactive_file 1\nactive_file 2\n", "active_file"), Some(2));
        for garbage in ["", "MemTotal:", "MemTotal: x kB", "MemTotal: 99999999999999999999 kB"] {
            assert_eq!(field(garbage, "MemTotal:"), None, "{garbage:?}");
        }
    }

    #[test]
    fn only_the_page_cache_of_disks_counts_as_droppable_in_both_versions() {
        let first = "cache 900\nshmem 800\nactive_file 1\ntotal_inactive_file 30\ntotal_active_file 70\n";
        assert_eq!(droppable_bytes(first), 100);
        let second = "anon 5\nfile 900\nshmem 800\ninactive_file 30\nactive_file 70\nslab_reclaimable 4\n";
        assert_eq!(droppable_bytes(second), 104);
    }

    #[test]
    fn all_ancestors_count_in_both_versions() {
        let found = directories("4:cpu,memory:/a/b\n0::/c\n3:cpuset:/d\ngarbage\n");
        let files: Vec<_> = found.iter().map(|(path, controller)| path.join(controller.limit)).collect();
        let expected = [
            "/sys/fs/cgroup/memory/a/b/memory.limit_in_bytes",
            "/sys/fs/cgroup/memory/a/memory.limit_in_bytes",
            "/sys/fs/cgroup/memory/memory.limit_in_bytes",
            "/sys/fs/cgroup/c/memory.max",
            "/sys/fs/cgroup/memory.max",
            "/sys/fs/cgroup/unified/c/memory.max",
            "/sys/fs/cgroup/unified/memory.max",
        ];
        assert_eq!(files, expected.map(PathBuf::from));
    }
}
