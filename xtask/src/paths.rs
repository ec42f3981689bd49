//! Locations in the source tree and the build directory.

use std::path::{Path, PathBuf};
use std::{env, fs};

use crate::error::{Context, Error};

/// Returns the root of the source tree that this binary was built from.
pub(crate) fn workspace() -> PathBuf {
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR"));
    manifest.parent().unwrap_or(manifest).to_path_buf()
}

/// Returns Cargo's target directory.
pub(crate) fn target() -> PathBuf {
    match env::var_os("CARGO_TARGET_DIR") {
        Some(dir) => workspace().join(dir),
        None => workspace().join("target"),
    }
}

/// Returns the directory of the guest's kernel, initramfs and logs.
pub(crate) fn guest() -> PathBuf {
    target().join("guest")
}

/// Waits for the lock `name`, which excludes other xtask processes until the returned file is closed.
pub(crate) fn lock(name: &str) -> Result<fs::File, Error> {
    let dir = target().join("locks");
    let path = dir.join(name);
    let file = fs::create_dir_all(dir).and_then(|()| fs::File::create(&path));
    file.and_then(|file| file.lock().map(|()| file)).context(|| format!("lock {}", path.display()))
}

/// Removes a directory recursively, if it exists.
pub(crate) fn remove_dir(dir: &Path) -> Result<(), Error> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).context(|| format!("remove {}", dir.display()))
        }
        _ => Ok(()),
    }
}

/// Returns the directory of the executables that the tests run.
pub(crate) fn debug() -> PathBuf {
    target().join("debug")
}

/// Returns the directory of the executables that the demo runs.
pub(crate) fn demo() -> PathBuf {
    target().join("demo")
}
