//! The files of `/proc/self` in which the kernel describes this executable instead of the program.

use std::ffi::CStr;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::fd::{AsRawFd, IntoRawFd, OwnedFd, RawFd};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use rustix::fs::{MemfdFlags, memfd_create};
use rustix::io::{DupFlags, Errno};
use scifs_spread_abi::{HOME_GATE, PAGE_BYTES};
use zerocopy::IntoBytes;

use crate::cpu::{self, Call};
use crate::{memory, report, vdso};

/// The entries of the auxiliary vector that the program shares with this process. It does not get the
/// kernel's vDSO, which the other ranks lack.
const INHERITED_KEYS: [u64; 9] = [
    libc::AT_PAGESZ,
    libc::AT_CLKTCK,
    libc::AT_HWCAP,
    libc::AT_HWCAP2,
    libc::AT_MINSIGSTKSZ,
    libc::AT_UID,
    libc::AT_EUID,
    libc::AT_GID,
    libc::AT_EGID,
];

/// Returns whether a path is `/proc/self/NAME`, or another name for that.
pub(crate) fn names(path: &CStr, name: &str) -> bool {
    let Some((process, file)) =
        path.to_str().ok().and_then(|path| path.strip_prefix("/proc/")?.split_once('/'))
    else {
        return false;
    };
    file == name && (matches!(process, "self" | "thread-self") || process.parse() == Ok(std::process::id()))
}

/// Returns a path that leads to an open file.
pub(crate) fn link_to(file: RawFd) -> PathBuf {
    format!("/proc/thread-self/fd/{file}").into()
}

/// Returns the addresses of each of the program's mappings, and its line in `maps`.
fn mappings() -> io::Result<Vec<(Range<usize>, String)>> {
    let parse = |line: &str| {
        let mut numbers = line.split(['-', ' ']).map(|number| usize::from_str_radix(number, 16).ok());
        Some((numbers.next()??..numbers.next()??, line.to_owned()))
    };
    let text = fs::read("/proc/thread-self/maps")?;
    Ok(String::from_utf8_lossy(&text)
        .lines()
        .filter_map(parse)
        .filter(|(range, _)| range.start < HOME_GATE)
        .collect())
}

/// Names the mapping at an address, if there is one and only rank 0 has it.
pub(crate) fn real_mapping(address: usize) -> Option<String> {
    // This needs no descriptor, of which the program may have left none.
    let probe = Call::new(libc::SYS_msync, &[address - address % PAGE_BYTES, 1, libc::MS_ASYNC as usize]);
    if address >= HOME_GATE || memory::is_shared(address) || probe.make().is_err() {
        return None;
    }
    let found = mappings().unwrap_or_default().into_iter().find(|(range, _)| range.contains(&address));
    let name = |line: &str| line.find('/').map_or("anonymous memory", |start| &line[start..]).into();
    Some(found.map_or_else(|| "some memory".into(), |(_, line)| name(&line)))
}

/// Returns a descriptor of a version of `maps` that names the libraries, which threadpoolctl looks for there.
/// `source` returns the name and the offset of what is at a shared address.
pub(crate) fn open_maps(source: impl Fn(usize) -> (String, usize)) -> io::Result<usize> {
    let mut text = String::new();
    for (range, mut line) in mappings()? {
        if memory::is_shared(range.start) {
            let (name, offset) = source(range.start);
            let (addresses, permissions) = line.split_once(' ').unwrap_or_default();
            line = format!("{addresses} {permissions:.3}p {offset:08x} 00:00 0 {name}");
        }
        text += &(line + "\n");
    }
    open_with(text.as_bytes())
}

/// Returns each key followed by its value.
pub(crate) fn inherited_entries() -> impl Iterator<Item = usize> {
    let inherited =
        INHERITED_KEYS.into_iter().flat_map(|key| [key as usize, cpu::auxiliary_value(key) as usize]);
    inherited.chain([libc::AT_SYSINFO_EHDR as usize, vdso::ADDRESS])
}

/// Returns a descriptor of a version of `auxv` without the addresses of this process.
pub(crate) fn open_auxv() -> io::Result<usize> {
    open_with(inherited_entries().chain([0, 0]).collect::<Vec<_>>().as_bytes())
}

pub(crate) fn open_with(contents: &[u8]) -> io::Result<usize> {
    if !memory::may_have_file_of(contents.len()) {
        report::warn(
            "a file in /proc or /sys cannot be opened, because `ulimit -f` is too low for its replacement",
        );
        return Err(Errno::FBIG.into());
    }
    let file = File::from(memfd_create("proc", MemfdFlags::CLOEXEC)?);
    file.write_all_at(contents, 0)?;
    // The real files are read-only. The first descriptor is kept, because it has the lowest free number.
    let mut file = OwnedFd::from(file);
    if let Ok(read_only) = File::open(link_to(file.as_raw_fd())) {
        rustix::io::dup3(read_only, &mut file, DupFlags::CLOEXEC)?;
    }
    Ok(file.into_raw_fd() as usize)
}
