//! Runs apt with the host's package lists, or with private lists for another Debian release.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::error::{Context, Error, output_of};
use crate::root;

const ARCHIVE: &str = "http://deb.debian.org/debian";
const KEYS: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";

/// An apt configuration. The default is the host's.
#[derive(Debug, Default)]
pub(crate) struct Apt {
    /// The directory that holds the lists of another release.
    state_dir: Option<PathBuf>,
}

impl Apt {
    /// Configures apt for `suite`, with its state in `dir`. Use it only to download packages.
    pub(crate) fn for_suite(suite: &str, dir: &Path) -> Result<Self, Error> {
        let dir = std::path::absolute(dir).context(|| format!("find {}", dir.display()))?;
        for subdir in ["lists/partial", "archives/partial"] {
            let subdir = dir.join(subdir);
            fs::create_dir_all(&subdir).context(|| format!("create {}", subdir.display()))?;
        }
        let sources = dir.join("sources.list");
        fs::write(&sources, format!("deb [signed-by={KEYS}] {ARCHIVE} {suite} main\n"))
            .context(|| format!("write {}", sources.display()))?;
        Ok(Self { state_dir: Some(dir) })
    }

    /// Prepares an `apt-get` that needs no privileges.
    pub(crate) fn get(&self) -> Command {
        self.command("apt-get")
    }

    /// Prepares a non-interactive `apt-get` that runs as root and waits for the dpkg lock.
    pub(crate) fn get_as_root() -> Command {
        let mut command = root::command("apt-get");
        command.env("DEBIAN_FRONTEND", "noninteractive").args(["-o", "DPkg::Lock::Timeout=120"]);
        command
    }

    pub(crate) fn cache(&self) -> Command {
        self.command("apt-cache")
    }

    pub(crate) fn update(&self) -> Result<(), Error> {
        let mut command = if self.state_dir.is_some() { self.get() } else { Self::get_as_root() };
        output_of(command.args(["update", "--quiet=2"])).map(drop)
    }

    pub(crate) fn may_update(&self) -> bool {
        self.state_dir.is_some() || root::is_available("refresh the package lists")
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        if let Some(dir) = &self.state_dir {
            let settings = [
                ("Dir::State::lists", dir.join("lists")),
                ("Dir::Cache", dir.clone()),
                ("Dir::Etc::SourceList", dir.join("sources.list")),
                ("Dir::Etc::SourceParts", "/dev/null".into()),
            ];
            for (name, path) in settings {
                let mut option = OsString::from(name);
                option.push("=");
                option.push(path);
                command.arg("-o").arg(option);
            }
        }
        command
    }
}
