//! Locates the preload library.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use super::ExecError;
use scifs_command::installed;

pub(super) const NAME: &str = installed::PRELOAD.name;

pub(crate) fn find() -> Result<PathBuf, ExecError> {
    let path = installed::PRELOAD.find().map_err(|paths| ExecError::NoLibrary { name: NAME, paths })?;
    if is_loadable(&path) { Ok(path) } else { Err(ExecError::BadPath { path }) }
}

/// Checks that `LD_PRELOAD` can hold the path: ld.so splits at spaces and colons, and expands `$`.
fn is_loadable(path: &Path) -> bool {
    !path.as_os_str().as_bytes().iter().any(|byte| matches!(byte, b' ' | b':' | b'$'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_paths_that_the_loader_would_split() {
        assert!(is_loadable(Path::new("/usr/lib/libscifs_preload.so")));
        assert!(!is_loadable(Path::new("/my files/libscifs_preload.so")));
    }
}
