//! Inspects an executable to determine whether the preload library can be loaded into it.

use std::ffi::OsStr;
use std::fmt;
use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// Enough to cover the ELF program headers and the interpreter path.
const HEADER_BYTES: u64 = 64 * 1024;
/// The kernel's limit on nested script interpreters.
const SCRIPTS_MAX: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProgramKind {
    /// Dynamically linked against glibc, so preloading works.
    Dynamic,
    Static,
    /// Runs in secure-execution mode, where ld.so ignores preload paths.
    Privileged,
    /// Linked against musl, which cannot load a glibc library.
    Musl,
    /// Built for another architecture or word size.
    Foreign,
    /// Unreadable, or in an unrecognized format.
    Unknown,
}

/// The reason an executable cannot use the fast path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FallbackReason(&'static str);

impl fmt::Display for FallbackReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, so its mappings use the FUSE path (slower but equally coherent)", self.0)
    }
}

/// Resolves a command name like execvp(3).
pub(super) fn find(name: &OsStr, path: Option<&OsStr>) -> Option<PathBuf> {
    if name.as_bytes().contains(&b'/') {
        return Some(PathBuf::from(name));
    }
    let dirs = std::env::split_paths(path.unwrap_or(OsStr::new("/usr/bin:/bin")));
    let paths = dirs.map(|dir| dir.join(name));
    paths.into_iter().find(|path| {
        std::fs::metadata(path)
            .is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0)
    })
}

impl ProgramKind {
    /// Classifies an executable, following `#!` lines to the final interpreter.
    pub(super) fn inspect(path: &Path) -> Self {
        let mut path = path.to_path_buf();
        for _ in 0..SCRIPTS_MAX {
            let Ok(header) = header(&path) else { return Self::Unknown };
            match interpreter(&header) {
                Some(next) => path = next,
                None if is_privileged(&path) => return Self::Privileged,
                None => return Self::from_elf(&header),
            }
        }
        Self::Unknown
    }

    pub(super) fn fallback_reason(self) -> Option<FallbackReason> {
        match self {
            Self::Dynamic => None,
            Self::Static => Some(FallbackReason("is statically linked")),
            Self::Privileged => Some(FallbackReason("is privileged (setuid, setgid or file capabilities)")),
            Self::Musl => Some(FallbackReason("uses musl instead of glibc")),
            Self::Foreign => Some(FallbackReason("is built for another architecture")),
            Self::Unknown => Some(FallbackReason("is unreadable or has an unknown format")),
        }
    }

    /// Returns whether `LD_PRELOAD` is safe to set. Even a program that ignores it passes it on to its
    /// children, which may benefit.
    pub(super) fn tolerates_preload(self) -> bool {
        !matches!(self, Self::Musl | Self::Foreign)
    }

    /// Classifies an executable from its ELF headers; see elf(5).
    fn from_elf(header: &[u8]) -> Self {
        const ELF64_LE_IDENT: [u8; 6] = [0x7f, b'E', b'L', b'F', 2, 1];
        const PHDR_BYTES: usize = 56;
        const PT_INTERP: u64 = 3;
        if !header.starts_with(&ELF64_LE_IDENT[..4]) {
            return Self::Unknown;
        }
        if !header.starts_with(&ELF64_LE_IDENT) || read_le(header, 18, 2) != Some(machine()) {
            return Self::Foreign;
        }
        let (Some(first), Some(count)) = (read_le(header, 32, 8), read_le(header, 56, 2)) else {
            return Self::Unknown;
        };
        let segments = (0..count).filter_map(|index| {
            let at = usize::try_from(first).ok()?.checked_add(usize::try_from(index).ok()? * PHDR_BYTES)?;
            header.get(at..at.checked_add(PHDR_BYTES)?)
        });
        let mut interpreters = segments.filter(|segment| read_le(segment, 0, 4) == Some(PT_INTERP));
        let Some(segment) = interpreters.next() else { return Self::Static };
        let name = read_le(segment, 8, 8).zip(read_le(segment, 32, 8)).and_then(|(offset, bytes)| {
            let offset = usize::try_from(offset).ok()?;
            header.get(offset..offset.checked_add(usize::try_from(bytes).ok()?)?)
        });
        let musl = name.is_some_and(|name| name.windows(7).any(|part| part == b"ld-musl"));
        if musl { Self::Musl } else { Self::Dynamic }
    }
}

/// Returns the ELF `e_machine` value of the target architecture.
fn machine() -> u64 {
    if cfg!(target_arch = "aarch64") { 183 } else { 62 }
}

fn read_le(bytes: &[u8], at: usize, width: usize) -> Option<u64> {
    let field = bytes.get(at..at.checked_add(width)?)?;
    Some(field.iter().rev().fold(0, |all, byte| all << 8 | u64::from(*byte)))
}

fn header(path: &Path) -> std::io::Result<Vec<u8>> {
    let mut header = Vec::new();
    File::open(path)?.take(HEADER_BYTES).read_to_end(&mut header)?;
    Ok(header)
}

/// Extracts the interpreter path from a line such as `#! /bin/sh -e`.
fn interpreter(header: &[u8]) -> Option<PathBuf> {
    let line = header.strip_prefix(b"#!")?.split(|byte| *byte == b'\n').next()?;
    let word = line.trim_ascii().split(u8::is_ascii_whitespace).next().filter(|word| !word.is_empty())?;
    Some(PathBuf::from(OsStr::from_bytes(word)))
}

fn is_privileged(path: &Path) -> bool {
    const SETUID: u32 = 0o4000;
    const SETGID: u32 = 0o2010;
    let Ok(metadata) = std::fs::metadata(path) else { return false };
    let user = metadata.mode() & SETUID != 0 && metadata.uid() != rustix::process::geteuid().as_raw();
    let group = metadata.mode() & SETGID == SETGID && metadata.gid() != rustix::process::getegid().as_raw();
    let capabilities = rustix::fs::getxattr(path, "security.capability", &mut [0; 64]).is_ok();
    user || group || (capabilities && !rustix::process::geteuid().is_root())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_and_classifies_host_executables() {
        let shell = find(OsStr::new("sh"), Some(OsStr::new("/nowhere:/bin:/usr/bin"))).unwrap();
        assert_eq!(ProgramKind::inspect(&shell), ProgramKind::Dynamic);
        assert_eq!(ProgramKind::inspect(Path::new("/proc/self/status")), ProgramKind::Unknown);
        assert_eq!(find(OsStr::new("no-such-command"), Some(OsStr::new("/bin"))), None);
        assert_eq!(find(OsStr::new("./x"), None), Some(PathBuf::from("./x")));
    }

    #[test]
    fn follows_interpreters_and_terminates_on_a_cycle() {
        assert_eq!(interpreter(b"#! /bin/sh -e\necho"), Some(PathBuf::from("/bin/sh")));
        assert_eq!(interpreter(b"#!\n"), None);
        assert_eq!(interpreter(b"echo"), None);
        let script = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&script, format!("#!{}\n", script.path().display())).unwrap();
        assert_eq!(ProgramKind::inspect(script.path()), ProgramKind::Unknown);
    }

    #[test]
    fn tolerates_malformed_elf_headers() {
        let mut elf = vec![0; 64];
        elf[..6].copy_from_slice(&[0x7f, b'E', b'L', b'F', 2, 1]);
        elf[18] = machine() as u8;
        assert_eq!(ProgramKind::from_elf(&elf), ProgramKind::Static, "no segments");
        elf[32..40].fill(0xff);
        elf[56..58].fill(0xff);
        assert_eq!(
            ProgramKind::from_elf(&elf),
            ProgramKind::Static,
            "program headers past the end of the file"
        );
        assert_eq!(ProgramKind::from_elf(&elf[..40]), ProgramKind::Unknown);
        elf[4] = 1;
        assert_eq!(ProgramKind::from_elf(&elf), ProgramKind::Foreign);
        assert_eq!(ProgramKind::from_elf(b"\x7fELF"), ProgramKind::Foreign);
    }
}
