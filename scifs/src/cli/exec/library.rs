//! Locates the preload library, in either a Cargo target directory or an installation prefix.

use std::env;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use super::ExecError;

const NAME: &str = "libscifs_preload.so";
const OVERRIDE_ENV: &str = "SCIFS_PRELOAD";

/// Search paths, relative to the executable's directory.
const SEARCH_DIRS: [&str; 5] = [".", "../lib", "../lib/scifs", "../lib64", "../lib/x86_64-linux-gnu"];

pub(super) fn find() -> Result<PathBuf, ExecError> {
    let given = env::var_os(OVERRIDE_ENV).map(PathBuf::from);
    let paths = match given {
        Some(path) => vec![path],
        None => candidates(&env::current_exe().unwrap_or_default()),
    };
    let found = paths.iter().find(|path| path.is_file()).and_then(|path| path.canonicalize().ok());
    let path = found.ok_or_else(|| {
        let paths: Vec<_> = paths.iter().map(|path| path.display().to_string()).collect();
        ExecError::NoLibrary { name: NAME, paths: paths.join(", ") }
    })?;
    if is_loadable(&path) { Ok(path) } else { Err(ExecError::BadPath { path }) }
}

fn candidates(binary: &Path) -> Vec<PathBuf> {
    let dir = binary.parent().unwrap_or(Path::new("/"));
    SEARCH_DIRS.iter().map(|candidate| dir.join(candidate).join(NAME)).collect()
}

/// Checks that `LD_PRELOAD` can hold the path: ld.so splits at spaces and colons, and expands `$`.
fn is_loadable(path: &Path) -> bool {
    !path.as_os_str().as_bytes().iter().any(|byte| matches!(byte, b' ' | b':' | b'$'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn searches_the_executable_directory_and_the_prefix() {
        let paths = candidates(Path::new("/opt/x/bin/scifs"));
        for candidate in ["/opt/x/bin/./libscifs_preload.so", "/opt/x/bin/../lib/libscifs_preload.so"] {
            assert!(paths.iter().any(|path| path.as_os_str() == candidate), "{paths:?}");
        }
        assert!(is_loadable(Path::new("/usr/lib/libscifs_preload.so")));
        assert!(!is_loadable(Path::new("/my files/libscifs_preload.so")));
    }
}
