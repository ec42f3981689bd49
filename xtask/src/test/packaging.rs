//! Tests of the Debian package, the container image and the Helm chart.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::mounts;
use super::runner::Runner;
use super::scale::Scale;
use crate::error::{Context, Error, output_of};
use crate::python::Venv;
use crate::setup::{self, Capability};
use crate::{image, paths, progress};

const TESTS: &str = "tests/containers";
const KUBERNETES_PACKAGES: [&str; 4] =
    ["kubernetes-helm=3.19.0", "kubernetes-server=1.34.3", "kubernetes-client=1.34.3", "etcd=3.4.16"];

pub(super) fn containers(runner: &Runner) -> Result<(), Error> {
    setup::ensure(&[Capability::Containers])?;
    let out = tempfile::tempdir().context(|| "create a temporary directory".into())?;
    let image = image::build(&paths::debug(), out.path())?;
    Venv::ensure()?;
    runner.count(isolated("pods.py").arg(image))
}

pub(super) fn package(runner: &Runner) -> Result<(), Error> {
    setup::ensure(&[Capability::Hosts])?;
    let out = tempfile::tempdir().context(|| "create a temporary directory".into())?;
    match runner.scale {
        // Packaging the build of the tests saves compiling everything again with other features.
        Scale::Small => {
            crate::package::assemble("dev", &paths::debug(), out.path())?;
        }
        Scale::Full => {
            runner.check(crate::command(&["package", "--profile=release", "--out"]).arg(out.path()))?
        }
    }
    let venv = Venv::ensure()?;
    let mut script = mounts::with_timeout(&paths::workspace().join("tests/package.sh"));
    runner.count(script.arg(out.path()).arg(venv.base_interpreter()?).arg(venv.download()?))
}

pub(super) fn chart(runner: &Runner) -> Result<(), Error> {
    let programs = ensure_kubernetes()?;
    setup::ensure(&[Capability::Namespaces])?;
    Venv::ensure()?;
    runner.count(isolated("chart.py").arg(programs).arg(env!("CARGO_PKG_VERSION")))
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
        let _progress = progress::announce("setup: installing helm and Kubernetes".into());
        let mut install = Command::new("micromamba");
        install.args(["create", "--yes", "--override-channels", "--channel", "conda-forge"]);
        output_of(install.args(KUBERNETES_PACKAGES).arg("--prefix").arg(&root)).map_err(
            |error| match error {
                Error::Spawn { .. } => Error::Usage(
                    "this suite gets helm and kube-apiserver from conda-forge; install micromamba".into(),
                ),
                other => other,
            },
        )?;
    }
    Ok(root.join("bin"))
}
