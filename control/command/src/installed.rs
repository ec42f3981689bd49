//! Locates the files that accompany the executable, in a Cargo target directory or an installation prefix.

use std::env;
use std::path::{Path, PathBuf};

/// The directories of shared libraries, relative to the executable's directory.
const LIBRARY_DIRS: [&str; 5] = [".", "../lib", "../lib/scifs", "../lib64", "../lib/x86_64-linux-gnu"];

/// A file that some commands need.
#[derive(Clone, Copy, Debug)]
pub struct Part {
    pub name: &'static str,
    /// The environment variable that overrides its path.
    pub variable: &'static str,
}

pub const LIBSCIFS: Part = Part { name: "libscifs.so", variable: "LIBSCIFS" };
pub const PRELOAD: Part = Part { name: "libscifs_preload.so", variable: "SCIFS_PRELOAD" };
pub const NBD_PLUGIN: Part = Part { name: "libscifs_nbd.so", variable: "SCIFS_NBD_PLUGIN" };
pub const JVM_JAR: Part = Part { name: "scifs-jvm.jar", variable: "SCIFS_JVM_JAR" };
pub const JVM_LIBRARY: Part = Part { name: "libscifs_jvm.so", variable: "SCIFS_JVM_LIBRARY" };
pub const SPREAD_LIBRARY: Part =
    Part { name: "libscifs_spread_preload.so", variable: "SCIFS_SPREAD_LIBRARY" };
pub const SPREAD_PROCESS: Part = Part { name: "scifs-spread-rank", variable: "SCIFS_SPREAD_PROCESS" };

pub const PARTS: [Part; 7] =
    [LIBSCIFS, PRELOAD, NBD_PLUGIN, JVM_JAR, JVM_LIBRARY, SPREAD_LIBRARY, SPREAD_PROCESS];

impl Part {
    /// Returns the real path of the file. The error lists the paths that were tried.
    pub fn find(self) -> Result<PathBuf, String> {
        let paths = match env::var_os(self.variable) {
            Some(path) => vec![path.into()],
            None => self.dirs().iter().map(|dir| executable_dir().join(dir).join(self.name)).collect(),
        };
        let found = paths.iter().find(|path| path.is_file()).and_then(|path| path.canonicalize().ok());
        found
            .ok_or_else(|| paths.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(", "))
    }

    fn dirs(self) -> Vec<&'static str> {
        if self.name != JVM_JAR.name {
            return LIBRARY_DIRS.into();
        }
        let mut dirs = vec![".", "../share/java"];
        // Cargo marks its target directory with this file.
        if executable_dir().join("../CACHEDIR.TAG").exists() {
            dirs.push("../../jvm-adapter/agent/target");
        }
        dirs
    }
}

/// Identifies a build by the contents of its files.
pub fn fingerprint(files: &[&[u8]]) -> u64 {
    files.iter().fold(0, |seed, bytes| twox_hash::XxHash3_64::oneshot_with_seed(seed, bytes))
}

pub fn executable_dir() -> PathBuf {
    env::current_exe().unwrap_or_default().parent().unwrap_or(Path::new("/")).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn searches_the_executable_directory_and_the_prefix() {
        let tried = Part { name: "absent.so", variable: "SCIFS_UNSET" }.find().unwrap_err();
        for path in ["./absent.so", "../lib/absent.so"] {
            assert!(tried.contains(executable_dir().join(path).to_str().unwrap()), "{tried}");
        }
    }
}
