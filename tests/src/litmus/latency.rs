//! Calibrates the random delays between accesses to the page migration latency. With much shorter delays the
//! threads do not interleave, and longer ones waste time.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use crate::shared::clock::now_ns;
use crate::shared::map_mode::MapMode;
use crate::shared::mapped::{Access, Width};
use crate::shared::subprocess;

/// Minimum range of delay scales (log2 ns). Processes need some delay to overlap even without migration.
const DELAY_LOG2: (u64, u64) = (7, 17);
/// Caps the delay scale at about 1 ms to bound the run time.
const DELAY_LOG2_MAX: u64 = 20;
const SAMPLES: usize = 101;

fn delay_log2(migration_ns: u64) -> (u64, u64) {
    let log2 = u64::from(migration_ns.max(1).ilog2());
    let high = (log2 + 4).clamp(DELAY_LOG2.1, DELAY_LOG2_MAX);
    (log2.saturating_sub(1).clamp(DELAY_LOG2.0, high - 3), high)
}

/// Access latencies measured on the mounts under test.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Latency {
    /// Median latency of a store to a page last written through another mount.
    pub migration_ns: u64,
    /// Median latency of a pwrite to such a page.
    pub syscall_ns: u64,
}

impl Latency {
    /// Returns the range of delay scales (log2 ns) for a test with or without system calls.
    pub fn delay_log2(&self, syscalls: bool) -> (u64, u64) {
        delay_log2(if syscalls { self.migration_ns.max(self.syscall_ns) } else { self.migration_ns })
    }

    pub fn max(self, other: Self) -> Self {
        Self {
            migration_ns: self.migration_ns.max(other.migration_ns),
            syscall_ns: self.syscall_ns.max(other.syscall_ns),
        }
    }

    pub fn parse(line: &str) -> Option<Self> {
        let (migration_ns, syscall_ns) = line.split_once(' ')?;
        Some(Self { migration_ns: migration_ns.parse().ok()?, syscall_ns: syscall_ns.parse().ok()? })
    }
}

/// Runs the worker loop that measures the latencies.
pub fn serve(mode: MapMode, dirs: &[PathBuf]) -> io::Result<()> {
    subprocess::serve(|_| {
        let Latency { migration_ns, syscall_ns } =
            measure_latency(mode, dirs).map_err(|error| error.to_string())?;
        Ok(format!("{migration_ns} {syscall_ns}"))
    })
}

fn measure_latency(mode: MapMode, dirs: &[PathBuf]) -> io::Result<Latency> {
    let name = format!("litmus-pace-{}", std::process::id());
    let first = dirs.first().ok_or(io::ErrorKind::NotFound)?.join(&name);
    File::create_new(&first)?.set_len(4096)?;
    let open = |dir: &PathBuf| {
        let file = File::options().read(true).write(true).open(dir.join(&name))?;
        mode.map(&file, 4096, Access::ReadWrite).map(|mapped| (file, mapped))
    };
    let open = dirs.iter().map(open).collect::<io::Result<Vec<_>>>()?;
    let migration_ns = median_ns(|index| {
        open[index % open.len()].1.store(0, Width::Eight, index as u64);
        Ok(())
    })?;
    let syscall_ns =
        median_ns(|index| open[index % open.len()].0.write_all_at(&(index as u64).to_le_bytes(), 0))?;
    drop(open);
    std::fs::remove_file(first)?;
    Ok(Latency { migration_ns, syscall_ns })
}

fn median_ns(access: impl Fn(usize) -> io::Result<()>) -> io::Result<u64> {
    let timed = |index| {
        let start_ns = now_ns();
        access(index).map(|()| now_ns() - start_ns)
    };
    let mut times = (0..SAMPLES).map(timed).collect::<io::Result<Vec<_>>>()?;
    times.sort_unstable();
    Ok(times[SAMPLES / 2])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_scale_with_latency_up_to_a_cap() {
        assert_eq!(delay_log2(50), (7, 17));
        assert_eq!(delay_log2(70_000), (15, 20));
        assert_eq!(delay_log2(u64::MAX), (17, 20));
    }
}
