//! Builds the tarball, an installation that works wherever it is unpacked.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::error::{Context, Error, output_of};
use crate::install::{self, read, write_atomically};
use crate::version::VERSION;
use crate::{image, paths, progress};

/// pkg-config expands this to the directory that has `lib/pkgconfig/scifs.pc`.
const PREFIX: &str = "${pcfiledir}/../..";
/// The system does not look for these in an arbitrary prefix, and the units need an absolute one.
const SYSTEM_DIRS: [&str; 3] = ["lib/systemd", "lib/sysusers.d", "lib/udev"];
const DOCUMENTS: [&str; 3] = ["CHANGELOG.md", "LICENSE-APACHE", "LICENSE-MIT"];

/// Builds the tarball from the products in `built`, and returns its path in `out`. `licences` are those of
/// the crates that are linked in.
pub(crate) fn build(built: &Path, licences: &str, out: &Path) -> Result<PathBuf, Error> {
    let _progress = progress::announce("building the tarball".into());
    let work = tempfile::tempdir().context(|| "create a temporary directory".into())?;
    let name = format!("scifs-{VERSION}-linux-{}", std::env::consts::ARCH);
    let tree = work.path().join(&name);
    install::copy_files(built, Path::new(PREFIX), &tree)?;
    for dir in SYSTEM_DIRS {
        paths::remove_dir(&tree.join(dir))?;
    }
    for binary in install::binaries() {
        strip(&tree.join(binary))?;
    }
    let doc = tree.join("share/doc/scifs");
    write_atomically(&doc.join("third-party-licences"), licences.as_bytes(), 0o644)?;
    for document in DOCUMENTS {
        write_atomically(&doc.join(document), &read(&paths::workspace().join(document))?, 0o644)?;
    }

    let archive = out.join(format!("{name}.tar.gz"));
    // The modes of the directories would otherwise depend on the umask.
    output_of(image::tar(&archive, work.path()).args(["--gzip", "--mode=go=rX", &name]))?;
    Ok(archive)
}

fn strip(binary: &Path) -> Result<(), Error> {
    let mut strip = Command::new("strip");
    if binary.extension().is_some_and(|extension| extension == "a") {
        // The linker needs the symbols of a static library, but not its LLVM bitcode.
        strip.args(["--strip-debug", "--remove-section=.llvmbc", "--remove-section=.llvmcmd"]);
    } else {
        strip.arg("--strip-unneeded");
    }
    output_of(strip.arg(binary))?;
    Ok(())
}
