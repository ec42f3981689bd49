//! Runs apt with the host's package lists, or with private lists for another Debian release.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::error::{Context, Error, output_of};
use crate::{paths, root};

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

/// Returns `target/tools/NAME`, with the files of the packages and of their dependencies, unless they are
/// installed. Unlike installing them, this enables no service.
pub(crate) fn unpack(name: &str, packages: &[&str]) -> Result<PathBuf, Error> {
    let unpacked = paths::target().join("tools").join(name);
    let _lock = paths::lock("apt")?;
    if unpacked.exists() {
        return Ok(unpacked);
    }
    let work = unpacked.with_extension("partial");
    paths::remove_dir(&work)?;
    let tree = work.join("tree");
    for dir in [work.join("partial"), tree.join("usr"), tree.join("etc")] {
        fs::create_dir_all(&dir).context(|| format!("create {}", dir.display()))?;
    }
    if download(packages, &work).is_err() {
        // The package lists may be missing, as in container images, or stale.
        Apt::default().update()?;
        download(packages, &work)?;
    }
    for entry in fs::read_dir(&work).context(|| format!("list {}", work.display()))?.flatten() {
        if entry.path().extension().is_some_and(|extension| extension == "deb") {
            output_of(Command::new("dpkg-deb").arg("--extract").arg(entry.path()).arg(&tree))?;
        }
    }
    fs::rename(&tree, &unpacked).context(|| format!("create {}", unpacked.display()))?;
    paths::remove_dir(&work)?;
    Ok(unpacked)
}

fn download(packages: &[&str], dir: &Path) -> Result<(), Error> {
    let mut apt = Apt::default().get();
    apt.args(["install", "--download-only", "--yes", "--quiet=2", "--no-install-recommends"]);
    // Nothing outside `dir` changes, so there is no need to wait for another apt.
    apt.args(["-o", "Debug::NoLocking=1", "-o"]).arg(format!("Dir::Cache::archives={}", dir.display()));
    output_of(apt.args(packages)).map(drop)
}
