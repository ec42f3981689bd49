//! Locates the files that accompany the executable, in a Cargo target directory or an installation prefix.

use std::env;
use std::path::{Path, PathBuf};

/// The directories of shared libraries, relative to the executable's directory.
pub const LIBRARY_DIRS: [&str; 5] = [".", "../lib", "../lib/scifs", "../lib64", "../lib/x86_64-linux-gnu"];

/// Returns the real path of the file that `variable` names, or else of `name` in the first of `dirs` that
/// has it. The error lists the paths that were tried.
pub fn find(name: &str, variable: &str, dirs: &[&str]) -> Result<PathBuf, String> {
    let paths = match env::var_os(variable) {
        Some(path) => vec![path.into()],
        None => dirs.iter().map(|dir| executable_dir().join(dir).join(name)).collect(),
    };
    let found = paths.iter().find(|path| path.is_file()).and_then(|path| path.canonicalize().ok());
    found.ok_or_else(|| paths.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(", "))
}

pub fn executable_dir() -> PathBuf {
    env::current_exe().unwrap_or_default().parent().unwrap_or(Path::new("/")).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn searches_the_executable_directory_and_the_prefix() {
        let tried = find("absent.so", "SCIFS_UNSET", &LIBRARY_DIRS).unwrap_err();
        for path in ["./absent.so", "../lib/absent.so"] {
            assert!(tried.contains(executable_dir().join(path).to_str().unwrap()), "{tried}");
        }
    }
}
