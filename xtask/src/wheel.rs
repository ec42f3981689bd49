//! Builds the manylinux wheel, which has the Python package, the `scifs` command and all its runtimes.

use std::fs;
use std::path::{Path, PathBuf};

use crate::error::{Context, Error, output_of};
use crate::install::{read, write_atomically};
use crate::python::{PACKAGE, Venv};
use crate::{java, paths, progress};

/// Builds the wheel from the products in `built`, and returns its path in `out`. Only the native module,
/// with the Cargo profile `profile`, and the jars are compiled. `licences` are those of the linked crates.
pub(crate) fn build(profile: &str, built: &Path, licences: &str, out: &Path) -> Result<PathBuf, Error> {
    let _progress = progress::announce("building the Python wheel".into());
    java::build_adapter()?;
    let [agent, api] = [java::AGENT_JAR, java::API_JAR].map(|jar| paths::workspace().join(jar));
    let venv = Venv::ensure()?;
    let work = tempfile::tempdir().context(|| "create a temporary directory".into())?;
    let [licence_file, plain, tagged] = ["licences", "plain", "tagged"].map(|name| work.path().join(name));
    write_atomically(&licence_file, licences.as_bytes(), 0o644)?;

    // All builds share maturin's directories in `target`.
    let _lock = paths::lock("maturin")?;
    let mut pip = venv.command("pip");
    // Without isolation, pip uses the pinned maturin and needs no network.
    pip.args(["wheel", "--no-build-isolation", "--no-deps"]).arg(paths::workspace().join(PACKAGE));
    pip.env("MATURIN_PEP517_ARGS", format!("--locked --strip --profile {profile}"));
    pip.arg(format!("--config-settings=products={}", built.display()));
    pip.arg(format!("--config-settings=jars={}:{}", agent.display(), api.display()));
    pip.arg(format!("--config-settings=licences={}", licence_file.display()));
    output_of(pip.arg("--wheel-dir").arg(&plain))?;
    // maturin sees only the native module. auditwheel derives the tag from the symbols of every binary.
    let mut auditwheel = venv.command("auditwheel");
    output_of(auditwheel.args(["repair", "--wheel-dir"]).arg(&tagged).arg(only_file(&plain)?))?;

    let wheel = only_file(&tagged)?;
    let destination = out.join(wheel.file_name().unwrap_or_default());
    write_atomically(&destination, &read(&wheel)?, 0o644)?;
    Ok(destination)
}

fn only_file(dir: &Path) -> Result<PathBuf, Error> {
    let entry =
        fs::read_dir(dir).and_then(|mut entries| entries.next().ok_or(std::io::ErrorKind::NotFound)?);
    Ok(entry.context(|| format!("find the wheel in {}", dir.display()))?.path())
}
