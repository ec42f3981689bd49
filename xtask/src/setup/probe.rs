//! Finds out whether something is installed, without asking a package manager.

use std::path::Path;
use std::process::Command;
use std::{env, fmt, fs};

use rustix::fs::{Access, access};

use crate::error::output_of;
use crate::paths;

/// The tests run the distribution's Python, because another one on `PATH` would not see its modules.
pub(super) const PYTHON: &str = "/usr/bin/python3";
const ADMIN_DIRS: [&str; 3] = ["/usr/local/sbin", "/usr/sbin", "/sbin"];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Probe {
    /// A program on `PATH`.
    Program(&'static str),
    /// A program that may be only on root's `PATH`.
    AdminProgram(&'static str),
    /// The path of a program that needs no shared library.
    StaticProgram(&'static str),
    File(&'static str),
    /// A header that the C compiler finds.
    Header(&'static str),
    /// A shared library in the dynamic loader's cache.
    Library(&'static str),
    PythonModule(&'static str),
    MpichHeader,
    Postgres,
    /// An sshd where `tests/hosts/hosts.sh` looks for it.
    Sshd,
}

impl Probe {
    pub(super) fn is_present(self) -> bool {
        match self {
            Self::Program(name) => is_on_path(name),
            Self::AdminProgram(name) => {
                is_on_path(name) || ADMIN_DIRS.iter().any(|dir| is_executable(&Path::new(dir).join(name)))
            }
            Self::StaticProgram(path) => is_executable(Path::new(path)) && !succeeds("ldd", &[path]),
            Self::File(path) => Path::new(path).exists(),
            Self::Header(name) => finds_header("cc", name),
            Self::Library(name) => has_library(name),
            Self::PythonModule(name) => succeeds(PYTHON, &["-I", "-c", &format!("import {name}")]),
            Self::MpichHeader => finds_header("mpicc.mpich", "mpi.h"),
            Self::Postgres => is_on_path("postgres") || has_debian_postgres(),
            Self::Sshd => {
                is_executable(Path::new("/usr/sbin/sshd"))
                    || is_executable(&paths::target().join("tools/sshd/usr/sbin/sshd"))
            }
        }
    }
}

impl fmt::Display for Probe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Program(name) | Self::AdminProgram(name) => write!(f, "the program {name}"),
            Self::StaticProgram(path) => write!(f, "a statically linked {path}"),
            Self::File(path) => write!(f, "the file {path}"),
            Self::Header(name) => write!(f, "the C header {name}"),
            Self::Library(name) => write!(f, "the library {name}"),
            Self::PythonModule(name) => write!(f, "the module {name} for {PYTHON}"),
            Self::MpichHeader => f.write_str("the C header mpi.h of MPICH"),
            Self::Postgres => f.write_str("the program postgres"),
            Self::Sshd => f.write_str("the program /usr/sbin/sshd"),
        }
    }
}

pub(super) fn is_on_path(program: &str) -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path).any(|dir| is_executable(&dir.join(program)))
}

fn is_executable(path: &Path) -> bool {
    path.is_file() && access(path, Access::EXEC_OK).is_ok()
}

fn succeeds(program: &str, arguments: &[&str]) -> bool {
    output_of(Command::new(program).args(arguments)).is_ok()
}

fn finds_header(compiler: &str, header: &str) -> bool {
    succeeds(compiler, &["-E", "-include", header, "-xc", "/dev/null"])
}

fn has_library(name: &str) -> bool {
    let cache = output_of(Command::new("/sbin/ldconfig").arg("--print-cache"));
    cache
        .is_ok_and(|cache| String::from_utf8_lossy(&cache.stdout).split_whitespace().any(|word| word == name))
}

/// Looks in Debian's directories for each version of the server, which are not on `PATH`.
fn has_debian_postgres() -> bool {
    fs::read_dir("/usr/lib/postgresql")
        .is_ok_and(|versions| versions.flatten().any(|dir| is_executable(&dir.path().join("bin/postgres"))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_tell_what_is_installed_from_what_is_not() {
        for (present, absent) in [
            (Probe::AdminProgram("ldconfig"), Probe::AdminProgram("scifs-absent")),
            (Probe::File("/bin/sh"), Probe::StaticProgram("/bin/sh")),
            (Probe::Header("stdio.h"), Probe::Header("scifs-absent.h")),
            (Probe::Library("libc.so.6"), Probe::Library("libc.so.")),
            (Probe::PythonModule("os"), Probe::PythonModule("scifs_absent")),
        ] {
            assert!(present.is_present(), "{present}");
            assert!(!absent.is_present(), "{absent}");
        }
    }
}
