//! The files of `/proc/self` in which the kernel describes this executable instead of the program.

use std::ffi::CStr;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::fd::{AsRawFd, IntoRawFd, OwnedFd, RawFd};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{MemfdFlags, memfd_create};
use rustix::io::{DupFlags, Errno};
use scifs_spread_abi::PAGE_BYTES;
use zerocopy::IntoBytes;

use crate::cpu::{self, Call};
use crate::memory::{self, PROGRAM_END};
use crate::{report, vdso};

/// The name of the memfd from which a writable executable is mapped.
pub(crate) const EXECUTABLE_COPY: &str = "scifs-spread-executable";
/// The name of a memfd with pages of code in which CPUID is replaced.
pub(crate) const PATCH: &str = "scifs-spread-patch";

/// The file systems whose files only this kernel can change, and only through their own inodes.
pub(crate) const LOCAL_FILE_SYSTEMS: [i64; 5] = [
    libc::EXT4_SUPER_MAGIC,
    libc::XFS_SUPER_MAGIC,
    libc::BTRFS_SUPER_MAGIC,
    libc::F2FS_SUPER_MAGIC,
    libc::TMPFS_MAGIC,
];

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

/// One of the program's mappings, as the kernel lists it.
#[derive(Debug)]
pub(crate) struct KernelMapping {
    pub(crate) addresses: Range<usize>,
    pub(crate) protection: i32,
    pub(crate) is_anonymous: bool,
    /// The device and the inode of the file.
    pub(crate) identity: (u64, u64),
    pub(crate) offset: usize,
    /// It has `MADV_DONTFORK`, `MADV_WIPEONFORK` or `MADV_HUGEPAGE`. Only [`mappings_with_flags`] finds that out.
    pub(crate) is_withheld_on_fork: bool,
    pub(crate) is_wiped_on_fork: bool,
    pub(crate) wants_huge_pages: bool,
    line: String,
}

impl KernelMapping {
    /// Returns `None` for the other lines of `smaps`.
    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.split(' ');
        let (start, end) = fields.next()?.split_once('-')?;
        let addresses = usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?;
        let letters = fields.next()?.bytes().zip([libc::PROT_READ, libc::PROT_WRITE, libc::PROT_EXEC]);
        let protection = letters.filter(|(letter, _)| *letter != b'-').map(|(_, access)| access).sum();
        let offset = usize::from_str_radix(fields.next()?, 16).ok()?;
        let (major, minor) = fields.next()?.split_once(':')?;
        let device =
            rustix::fs::makedev(u32::from_str_radix(major, 16).ok()?, u32::from_str_radix(minor, 16).ok()?);
        let identity = (device, fields.next()?.parse().ok()?);
        Some(Self {
            addresses,
            protection,
            is_anonymous: identity == (0, 0),
            identity,
            is_withheld_on_fork: false,
            is_wiped_on_fork: false,
            wants_huge_pages: false,
            offset,
            line: line.into(),
        })
    }

    /// Returns the name of the file, which may lead to another one or to none.
    pub(crate) fn path(&self) -> &Path {
        Path::new(self.line.find('/').map_or("", |start| &self.line[start..]))
    }

    pub(crate) fn is_copy_of_executable(&self) -> bool {
        self.line.contains(EXECUTABLE_COPY)
    }
}

/// Some addresses, and the name and the offset that `maps` should show for them.
#[derive(Debug)]
pub(crate) struct Region {
    pub(crate) addresses: Range<usize>,
    pub(crate) name: String,
    pub(crate) offset: usize,
}

pub(crate) fn mappings() -> io::Result<Vec<KernelMapping>> {
    read_mappings("/proc/thread-self/maps")
}

/// This takes longer, because the kernel also counts the pages.
pub(crate) fn mappings_with_flags() -> io::Result<Vec<KernelMapping>> {
    read_mappings("/proc/thread-self/smaps")
}

fn read_mappings(path: &str) -> io::Result<Vec<KernelMapping>> {
    let mut mappings = Vec::<KernelMapping>::new();
    for line in String::from_utf8_lossy(&fs::read(path)?).lines() {
        if let Some(flags) = line.strip_prefix("VmFlags:")
            && let Some(mapping) = mappings.last_mut()
        {
            mapping.is_withheld_on_fork = flags.contains(" dc");
            mapping.is_wiped_on_fork = flags.contains(" wf");
            mapping.wants_huge_pages = flags.contains(" hg");
        } else {
            mappings.extend(KernelMapping::parse(line));
        }
    }
    mappings
        .retain(|mapping| mapping.addresses.start < PROGRAM_END || mapping.addresses.start == vdso::ADDRESS);
    Ok(mappings)
}

/// Returns whether there is a mapping at an address that only rank 0 has.
pub(crate) fn has_real_mapping(address: usize) -> bool {
    // This needs no descriptor, of which the program may have left none.
    let probe = Call::new(libc::SYS_msync, &[address - address % PAGE_BYTES, 1, libc::MS_ASYNC as usize]);
    address < PROGRAM_END && !memory::is_shareable(address) && probe.make().is_ok()
}

pub(crate) fn mapping_at(address: usize) -> Option<KernelMapping> {
    mappings().ok()?.into_iter().find(|mapping| mapping.addresses.contains(&address))
}

/// Names the mapping at an address, if only rank 0 has it.
pub(crate) fn real_mapping(address: usize) -> Option<String> {
    if !has_real_mapping(address) {
        return None;
    }
    let found = mapping_at(address);
    let name = |line: &str| line.find('/').map_or("anonymous memory", |start| &line[start..]).into();
    Some(found.map_or_else(|| "some memory".into(), |mapping| name(&mapping.line)))
}

/// Returns a descriptor of a version of `maps` that shows what the kernel would if it had loaded the program.
/// R finds its stack there, and threadpoolctl the libraries. `regions` describes a mapping of the window.
pub(crate) fn open_maps(regions: impl Fn(Range<usize>) -> Vec<Region>) -> io::Result<usize> {
    let mut text = String::new();
    for KernelMapping { addresses, is_anonymous, line, .. } in mappings()? {
        let start = addresses.start;
        let is_unnamed = is_anonymous || line.contains(EXECUTABLE_COPY) || line.contains(PATCH);
        if memory::is_on_cluster(start) || (is_unnamed && memory::is_shareable(start)) {
            let permissions = line.split(' ').nth(1).unwrap_or_default();
            for Region { addresses: Range { start, end }, name, offset } in regions(addresses) {
                text += &format!("{start:08x}-{end:08x} {permissions:.3}p {offset:08x} 00:00 0 {name}\n");
            }
        } else {
            let name = if start == vdso::ADDRESS { "[vdso]" } else { "" };
            text += &format!("{line}{name}\n");
        }
    }
    open_with(text.as_bytes())
}

/// Returns whether all threads of a process have exited, although it may not have been waited for.
pub(crate) fn is_zombie(process: u32) -> bool {
    /// The directory of the threads has two links, and one for each of them.
    const LINKS_OF_ONE_THREAD: u64 = 3;
    fs::read_link(format!("/proc/{process}/exe")).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
        && fs::metadata(format!("/proc/{process}/task")).is_ok_and(|it| it.nlink() <= LINKS_OF_ONE_THREAD)
}

/// Returns how long the calling thread has waited for a CPU so far, or zero if the kernel does not say.
pub(crate) fn nanos_without_cpu() -> i64 {
    let times = fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    times.split(' ').nth(1).and_then(|nanos| nanos.parse().ok()).unwrap_or(0)
}

/// Returns each key followed by its value.
pub(crate) fn inherited_entries(vdso: usize) -> impl Iterator<Item = usize> {
    let inherited =
        INHERITED_KEYS.into_iter().flat_map(|key| [key as usize, cpu::auxiliary_value(key) as usize]);
    inherited.chain([libc::AT_SYSINFO_EHDR as usize, vdso])
}

/// Returns a descriptor of a version of `auxv` without the addresses of this process.
pub(crate) fn open_auxv() -> io::Result<usize> {
    open_with(inherited_entries(vdso::ADDRESS).chain([0, 0]).collect::<Vec<_>>().as_bytes())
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
