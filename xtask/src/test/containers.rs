//! The `containers` step, which runs the image and the pods of the Helm chart, and the `chart` step, which
//! installs the chart on a real API server.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::tally::{Tally, check, count};
use super::{Scale, mounts, output};
use crate::error::{Context, Error, output_of};
use crate::python::{PACKAGE, Venv};
use crate::setup::{self, Capability};
use crate::{image, paths};

const TESTS: &str = "tests/containers";
const KUBERNETES_PACKAGES: [&str; 4] =
    ["kubernetes-helm=3.19.0", "kubernetes-server=1.34.3", "kubernetes-client=1.34.3", "etcd=3.4.16"];

pub(super) fn containers(_: Scale) -> Result<Tally, Error> {
    setup::ensure(&[Capability::Containers])?;
    let out = tempfile::tempdir().context(|| "create a temporary directory".into())?;
    let image = image::build(&paths::debug(), out.path())?;
    let venv = Venv::ensure()?;
    let config = format!("{PACKAGE}/pyproject.toml");
    let mut tally = Tally::default();
    for ruff in [&["check"][..], &["format", "--check"]] {
        tally += check(venv.command("ruff").args(ruff).args(["--no-cache", "--config", &config, TESTS]))?;
    }
    let mut mypy = venv.command("mypy");
    tally +=
        check(mypy.args(["--config-file", &config, TESTS, "--cache-dir"]).arg(paths::target().join("mypy")))?;
    tally += count(isolated("pods.py").arg(image))?;
    Ok(tally)
}

pub(super) fn chart(_: Scale) -> Result<Tally, Error> {
    let programs = ensure_kubernetes()?;
    setup::ensure(&[Capability::Namespaces])?;
    Venv::ensure()?;
    count(isolated("chart.py").arg(programs).arg(env!("CARGO_PKG_VERSION")))
}

/// Prepares a test script in namespaces of its own, so that its mounts, addresses and processes end with it.
fn isolated(script: &str) -> Command {
    let mut command = mounts::with_timeout(Path::new("unshare"));
    command.args(["--mount", "--net", "--cgroup", "--pid", "--kill-child", "--mount-proc"]);
    // The shell stays, to reap orphans.
    command.args(["sh", "-c", "\"$@\"; exit $?", "sh"]);
    command.arg(paths::target().join("tools/python/bin/python")).arg("-B");
    command.arg(paths::workspace().join(TESTS).join(script));
    command
}

/// Returns the directory of helm, etcd and the programs of Kubernetes, which Debian does not package.
fn ensure_kubernetes() -> Result<PathBuf, Error> {
    let _lock = paths::lock("kubernetes")?;
    let root = paths::target().join("tools").join(KUBERNETES_PACKAGES.join("+").replace('=', "-"));
    if !root.join("bin/helm").exists() {
        let _spinner = output::spinner("installing helm and Kubernetes".into());
        let mut install = Command::new("micromamba");
        install.args(["create", "--yes", "--override-channels", "--channel", "conda-forge"]);
        output_of(install.args(KUBERNETES_PACKAGES).arg("--prefix").arg(&root)).map_err(|error| match error {
            Error::Spawn { .. } => Error::Usage(
                "the chart step gets helm and kube-apiserver from conda-forge; install micromamba, or run only \
                 the containers step"
                    .into(),
            ),
            other => other,
        })?;
    }
    Ok(root.join("bin"))
}
