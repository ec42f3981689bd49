//! Where things are: the source tree and the folder that everything is built in.

use std::path::{Path, PathBuf};
use std::{env, fs};

use crate::error::{Doing, Error};

/// The root of the source tree that this binary was built from.
pub(crate) fn workspace() -> PathBuf {
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR"));
    manifest.parent().unwrap_or(manifest).to_path_buf()
}

/// Cargo's target folder.
pub(crate) fn target() -> PathBuf {
    match env::var_os("CARGO_TARGET_DIR") {
        Some(dir) => workspace().join(dir),
        None => workspace().join("target"),
    }
}

/// The folder of everything that belongs to the guest: kernel, initramfs, results of probes, logs.
pub(crate) fn guest() -> PathBuf {
    target().join("guest")
}

/// Removes a folder and what is in it, if it is there.
pub(crate) fn remove_dir(dir: &Path) -> Result<(), Error> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).doing(|| format!("remove {}", dir.display()))
        }
        _ => Ok(()),
    }
}

/// Returns the directory of the executables that the tests run.
pub(crate) fn debug() -> PathBuf {
    target().join("debug")
}
