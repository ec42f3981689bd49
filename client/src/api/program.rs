//! Inspects an executable to determine how `scifs exec` can reach its calls of mmap(2).
//!
//! The preload library does this in children of vfork(2), so nothing here allocates or takes a lock.

use std::ffi::CStr;
use std::os::fd::{AsFd, BorrowedFd};

use rustix::fs::{Access, AtFlags, CWD, FileType, Mode, OFlags, Stat};

/// The kernel reads this much of a file to recognize its format.
const HEADER_BYTES: usize = 256;
/// Enough for the program headers, or for the names of the sections.
const TABLE_BYTES: usize = 1536;
/// The kernel's limit on nested script interpreters.
const SCRIPTS_MAX: usize = 5;
const PATH_BYTES_MAX: usize = libc::PATH_MAX as usize;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgramKind {
    /// Dynamically linked against glibc, so preloading works.
    Dynamic,
    Static,
    /// Makes its own system calls, even if it is linked against glibc.
    Go,
    /// Dynamically linked against musl, which cannot load a glibc library.
    Musl,
    /// Runs in secure-execution mode, where ld.so ignores preload paths.
    Privileged,
    /// Built for another architecture or word size.
    Foreign,
    /// Not executable, unreadable, or in an unrecognized format.
    Unknown,
}

impl ProgramKind {
    /// Classifies an executable, following `#!` lines to the final interpreter.
    pub fn inspect(path: &CStr) -> Self {
        Self::inspect_nested(path, SCRIPTS_MAX)
    }

    /// Returns whether the program maps files without calling the preload library.
    pub fn needs_runtime(self) -> bool {
        matches!(self, Self::Static | Self::Go | Self::Musl)
    }

    fn inspect_nested(path: &CStr, scripts_left: usize) -> Self {
        let Some(stat) = executable(path) else { return Self::Unknown };
        let file = rustix::fs::open(path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty());
        let mut buffer = [0; HEADER_BYTES];
        let header = file.as_ref().map_or(&[][..], |file| read_at(file.as_fd(), 0, &mut buffer));
        if let Some(name) = interpreter(header) {
            let mut next = [0; HEADER_BYTES];
            next[..name.len()].copy_from_slice(name);
            return match CStr::from_bytes_until_nul(&next) {
                Ok(next) if scripts_left > 0 => Self::inspect_nested(next, scripts_left - 1),
                _ => Self::Unknown,
            };
        }
        if is_privileged(path, &stat) {
            return Self::Privileged;
        }
        file.ok().and_then(|file| Self::from_elf(file.as_fd(), header)).unwrap_or(Self::Unknown)
    }

    /// Classifies an executable from its ELF headers; see elf(5).
    fn from_elf(file: BorrowedFd<'_>, header: &[u8]) -> Option<Self> {
        const ELF64_LE_IDENT: [u8; 6] = [0x7f, b'E', b'L', b'F', 2, 1];
        const PHDR_BYTES: usize = 56;
        const PT_INTERP: u64 = 3;
        if !header.starts_with(&ELF64_LE_IDENT[..4]) {
            return None;
        }
        if !header.starts_with(&ELF64_LE_IDENT) || read_le(header, 18, 2) != Some(libc::EM_X86_64.into()) {
            return Some(Self::Foreign);
        }
        let mut buffer = [0; TABLE_BYTES];
        let count = read_le(header, 56, 2)? as usize;
        let table = read_at(file, read_le(header, 32, 8)?, &mut buffer);
        let mut segments = table.get(..count * PHDR_BYTES)?.as_chunks::<PHDR_BYTES>().0.iter();
        let loader = segments.find(|&segment| read_le(segment, 0, 4) == Some(PT_INTERP));
        let loader_offset = loader.and_then(|segment| read_le(segment, 8, 8));
        if let Some(offset) = loader_offset
            && let Ok(name) = CStr::from_bytes_until_nul(read_at(file, offset, &mut buffer))
            && contains(name.to_bytes(), b"ld-musl")
        {
            return Some(Self::Musl);
        }
        if section_names(file, header, &mut buffer).is_some_and(|names| contains(names, b".go.buildinfo\0")) {
            return Some(Self::Go);
        }
        Some(if loader_offset.is_some() { Self::Dynamic } else { Self::Static })
    }
}

/// Resolves a command name like execvp(3), and calls `found` with its path.
pub fn find<T>(name: &CStr, directories: Option<&[u8]>, found: impl FnOnce(&CStr) -> T) -> Option<T> {
    if name.to_bytes().contains(&b'/') {
        return Some(found(name));
    }
    let mut buffer = [0; PATH_BYTES_MAX];
    for directory in directories.unwrap_or(b"/bin:/usr/bin").split(|byte| *byte == b':') {
        let directory = if directory.is_empty() { b"." } else { directory };
        let bytes = directory.iter().chain(b"/").chain(name.to_bytes_with_nul());
        for (place, byte) in buffer.iter_mut().zip(bytes) {
            *place = *byte;
        }
        if let Ok(path) = CStr::from_bytes_until_nul(&buffer)
            && executable(path).is_some()
        {
            return Some(found(path));
        }
    }
    None
}

/// Returns the attributes of a regular file that this process may execute.
fn executable(path: &CStr) -> Option<Stat> {
    let stat = rustix::fs::stat(path).ok().filter(|stat| FileType::from_raw_mode(stat.st_mode).is_file())?;
    rustix::fs::accessat(CWD, path, Access::EXEC_OK, AtFlags::EACCESS).is_ok().then_some(stat)
}

fn section_names<'a>(file: BorrowedFd<'_>, header: &[u8], buffer: &'a mut [u8]) -> Option<&'a [u8]> {
    const SHDR_BYTES: usize = 64;
    let offset = read_le(header, 40, 8)?.checked_add(read_le(header, 62, 2)? * SHDR_BYTES as u64)?;
    let mut section = [0; SHDR_BYTES];
    let section = read_at(file, offset, &mut section);
    let length = buffer.len().min(read_le(section, 32, 8)? as usize);
    Some(read_at(file, read_le(section, 24, 8)?, &mut buffer[..length]))
}

/// Returns the bytes that could be read.
fn read_at<'a>(file: BorrowedFd<'_>, offset: u64, buffer: &'a mut [u8]) -> &'a [u8] {
    let length = rustix::io::retry_on_intr(|| rustix::io::pread(file, &mut *buffer, offset)).unwrap_or(0);
    &buffer[..length]
}

fn read_le(bytes: &[u8], at: usize, width: usize) -> Option<u64> {
    let field = bytes.get(at..at.checked_add(width)?)?;
    Some(field.iter().rev().fold(0, |all, byte| all << 8 | u64::from(*byte)))
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

/// Extracts the interpreter path from a line such as `#! /bin/sh -e`.
fn interpreter(header: &[u8]) -> Option<&[u8]> {
    let line = header.strip_prefix(b"#!")?.split(|byte| *byte == b'\n').next()?;
    line.trim_ascii().split(u8::is_ascii_whitespace).next().filter(|word| !word.is_empty())
}

fn is_privileged(path: &CStr, stat: &Stat) -> bool {
    let user = rustix::process::geteuid();
    let sets_user = sets_user_id(stat) && stat.st_uid != user.as_raw();
    let sets_group = sets_group_id(stat) && stat.st_gid != rustix::process::getegid().as_raw();
    sets_user || sets_group || (!user.is_root() && has_capabilities(path))
}

fn sets_user_id(stat: &Stat) -> bool {
    Mode::from_raw_mode(stat.st_mode).contains(Mode::SUID)
}

fn sets_group_id(stat: &Stat) -> bool {
    Mode::from_raw_mode(stat.st_mode).contains(Mode::SGID | Mode::XGRP)
}

fn has_capabilities(path: &CStr) -> bool {
    rustix::fs::getxattr(path, c"security.capability", &mut [0; 64]).is_ok()
}

#[cfg(test)]
mod tests {
    use std::ffi::CString;
    use std::os::fd::AsRawFd;

    use super::*;

    /// Classifies a file whose contents may refer to its own path.
    fn kind_of(contents: impl FnOnce(&str) -> Vec<u8>) -> ProgramKind {
        let file = rustix::fs::memfd_create("program", rustix::fs::MemfdFlags::CLOEXEC).unwrap();
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        rustix::io::write(&file, &contents(&path)).unwrap();
        ProgramKind::inspect(&CString::new(path).unwrap())
    }

    #[test]
    fn finds_and_classifies_host_executables() {
        let shell = find(c"sh", Some(b"/nowhere:/bin:/usr/bin"), ProgramKind::inspect);
        assert_eq!(shell, Some(ProgramKind::Dynamic));
        assert_eq!(ProgramKind::inspect(c"/proc/self/status"), ProgramKind::Unknown);
        assert_eq!(find(c"no-such-command", Some(b"/bin"), CStr::to_owned), None);
        assert_eq!(find(c"./x", None, CStr::to_owned).as_deref(), Some(c"./x"));
    }

    #[test]
    fn follows_interpreters_and_terminates_on_a_cycle() {
        assert_eq!(kind_of(|_| b"#! /bin/sh -e\necho".into()), ProgramKind::Dynamic);
        assert_eq!(kind_of(|_| b"#!\n".into()), ProgramKind::Unknown);
        assert_eq!(kind_of(|own| format!("#!{own}\n").into()), ProgramKind::Unknown);
    }

    #[test]
    fn tolerates_malformed_elf_headers() {
        let mut elf = vec![0; 64];
        elf[..6].copy_from_slice(&[0x7f, b'E', b'L', b'F', 2, 1]);
        elf[18] = libc::EM_X86_64 as u8;
        assert_eq!(kind_of(|_| elf.clone()), ProgramKind::Static, "no segments");
        elf[32..48].fill(0xff);
        elf[56..64].fill(0xff);
        assert_eq!(kind_of(|_| elf.clone()), ProgramKind::Unknown, "headers past the end of the file");
        assert_eq!(kind_of(|_| elf[..40].into()), ProgramKind::Unknown);
        elf[4] = 1;
        assert_eq!(kind_of(|_| elf.clone()), ProgramKind::Foreign);
        assert_eq!(kind_of(|_| b"\x7fELF".into()), ProgramKind::Foreign);
    }
}
