//! Third-party programs for the tests and the manual, installed on first use into `target/tools`.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cargo::cargo;
use crate::error::{Error, output_of};
use crate::{paths, progress};

/// A program from crates.io, at a pinned version.
pub(crate) struct Tool {
    name: &'static str,
    version: &'static str,
    /// Whether conda-forge has a prebuilt package, which installs in seconds instead of minutes.
    prebuilt: bool,
}

/// The POSIX file system test suite (the Rust rewrite).
pub(crate) const PJDFSTEST: Tool = Tool { name: "pjdfstest", version: "0.2.2", prebuilt: false };
/// The file system exerciser.
pub(crate) const FSX: Tool = Tool { name: "fsx", version: "0.3.2", prebuilt: false };
/// Runs each Rust test in its own process, with a timeout.
pub(crate) const NEXTEST: Tool = Tool { name: "cargo-nextest", version: "0.9.132", prebuilt: true };
/// Checks dependencies against `deny.toml`.
pub(crate) const DENY: Tool = Tool { name: "cargo-deny", version: "0.19.0", prebuilt: true };
/// Builds the manual.
pub(crate) const MDBOOK: Tool = Tool { name: "mdbook", version: "0.5.2", prebuilt: true };
/// Draws the diagrams of the manual.
pub(crate) const MERMAID: Tool = Tool { name: "mdbook-mermaid", version: "0.17.0", prebuilt: true };

impl Tool {
    /// Returns the path of the program, after installing it if necessary.
    pub(crate) fn ensure(&self) -> Result<PathBuf, Error> {
        let _lock = paths::lock(self.name)?;
        let root = paths::target().join("tools").join(format!("{}-{}", self.name, self.version));
        let program = root.join("bin").join(self.name);
        let installed = program.exists() || (self.prebuilt && self.download(&root).is_ok());
        if !installed {
            self.compile(&root)?;
        }
        Ok(program)
    }

    fn download(&self, root: &Path) -> Result<(), Error> {
        let package = format!("{}={}", self.name, self.version);
        let _progress =
            progress::announce(format!("setup: installing {package} with micromamba, if present"));
        let mut command = Command::new("micromamba");
        command.args(["create", "--yes", "--override-channels", "--channel", "conda-forge", &package]);
        output_of(command.arg("--prefix").arg(root)).map(drop)
    }

    fn compile(&self, root: &Path) -> Result<(), Error> {
        let _progress = progress::announce(format!("setup: compiling {} {}", self.name, self.version));
        let mut command = cargo(&["install", "--quiet", "--locked", "--version", self.version, self.name]);
        // These programs mostly wait for the kernel, so optimizing them costs more time than it saves.
        command.env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "0").env("CARGO_PROFILE_RELEASE_LTO", "off");
        output_of(command.arg("--root").arg(root)).map(drop)
    }
}
