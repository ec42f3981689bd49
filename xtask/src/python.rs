//! A virtual environment in `target/tools` with pinned Python tools, and the `scifs` package in it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cargo::cargo_tool;
use crate::error::{Context, Error, output_of, text_of};
use crate::paths;
use crate::setup::{self, Capability};

/// The directory of the package.
pub(crate) const PACKAGE: &str = "bindings/python";
const REQUIREMENTS: &str = "bindings/python/requirements-dev.txt";
const RAY_REQUIREMENTS: &str = "bindings/python/requirements-ray.txt";

/// Returns a name such as `python3.14`. The version is the newest for which Ray has wheels.
fn interpreter_name() -> String {
    format!("python{}", include_str!("../../.python-version").trim())
}

pub(crate) struct Venv {
    root: PathBuf,
}

impl Venv {
    /// Returns the environment, after creating it if it is missing or its requirements have changed.
    pub(crate) fn ensure() -> Result<Self, Error> {
        let _lock = paths::lock("python")?;
        let venv = Self { root: paths::target().join("tools/python") };
        let wanted = paths::workspace().join(REQUIREMENTS);
        let installed = venv.root.join("requirements.txt");
        let requirements = fs::read(&wanted).context(|| format!("read {}", wanted.display()))?;
        let is_current = fs::read(&installed).ok().as_ref() == Some(&requirements)
            && venv.bin().join(interpreter_name()).exists();
        if !is_current {
            venv.create()?;
            output_of(venv.command("pip").args(["install", "--no-compile", "--requirement", REQUIREMENTS]))?;
            fs::write(&installed, requirements).context(|| format!("write {}", installed.display()))?;
        }
        Ok(venv)
    }

    fn create(&self) -> Result<(), Error> {
        let name = interpreter_name();
        // Tests use the environment as other users, who may be unable to follow links in this user's home.
        let query = "import os, sys; print(os.path.realpath(sys.executable), end='')";
        // pyenv chooses the version by the working directory.
        let found = text_of(Command::new(&name).current_dir(paths::workspace()).args(["-c", query]));
        let interpreter = found.map_err(|error| match error {
            Error::Spawn { .. } => Error::Usage(format!("the Python package needs {name}; put it on PATH")),
            other => other,
        })?;
        output_of(Command::new(interpreter).args(["-m", "venv", "--clear"]).arg(&self.root)).map(drop)
    }

    /// Returns the path of the interpreter from which the environment was made.
    pub(crate) fn base_interpreter(&self) -> Result<PathBuf, Error> {
        let link = self.bin().join("python");
        link.canonicalize().context(|| format!("resolve {}", link.display()))
    }

    /// Returns the directory of the environment's programs.
    pub(crate) fn bin(&self) -> PathBuf {
        self.root.join("bin")
    }

    /// Prepares one of the environment's programs, such as `maturin`, to run in the workspace's root.
    pub(crate) fn command(&self, program: &str) -> Command {
        let bin = self.bin();
        let mut command = cargo_tool(bin.join(program), &[]);
        let mut path = bin.into_os_string();
        path.push(":");
        path.push(std::env::var_os("PATH").unwrap_or_default());
        command.env("PATH", path).env("PYTHONPYCACHEPREFIX", self.root.join("cache"));
        command
    }

    /// Prepares the comparison of the installed package with Dask and Redis.
    pub(crate) fn benchmark(&self, scifs: &Path) -> Result<Command, Error> {
        setup::ensure(&[Capability::Redis])?;
        let mut command = self.command("python");
        command.arg("bench/python/share.py").env("SCIFS_BINARY", scifs);
        Ok(command)
    }

    /// Returns the directory `name` in `target/tools` with the packages of a file of requirements, for
    /// `PYTHONPATH`. The tests do not need them, so they are not part of the environment.
    pub(crate) fn install_apart(&self, requirements: &str, name: &str) -> Result<PathBuf, Error> {
        let _lock = paths::lock(name)?;
        let dir = paths::target().join("tools").join(name).join(interpreter_name());
        let installed = dir.join("requirements.txt");
        let wanted =
            fs::read(paths::workspace().join(requirements)).context(|| format!("read {requirements}"))?;
        if fs::read(&installed).ok().as_ref() != Some(&wanted) {
            paths::remove_dir(&dir)?;
            let mut pip = self.command("pip");
            // The packages' users may be unable to write bytecode, so it must be compiled beside the sources.
            pip.env_remove("PYTHONPYCACHEPREFIX");
            output_of(pip.args(["install", "--requirement", requirements, "--target"]).arg(&dir))?;
            fs::write(&installed, wanted).context(|| format!("write {}", installed.display()))?;
        }
        Ok(dir)
    }

    /// Returns a directory with the wheels of the pinned tools and Ray, for installing without a network.
    pub(crate) fn download(&self) -> Result<PathBuf, Error> {
        let wheels = self.root.join("wheels");
        let mut pip = self.command("pip");
        pip.args(["download", "--no-deps", "--requirement", REQUIREMENTS, "--requirement", RAY_REQUIREMENTS]);
        output_of(pip.arg("--dest").arg(&wheels))?;
        Ok(wheels)
    }

    /// Installs the package's sources and the native module in `built`. The package then takes the command
    /// from `SCIFS_BINARY` or `PATH`.
    ///
    /// pip would run maturin, which compiles the module and its dependencies again with other features.
    pub(crate) fn install(&self, built: &Path) -> Result<(), Error> {
        // Building a wheel replaces the module in `built`.
        let _lock = paths::lock("maturin")?;
        let query = "import sysconfig; print(sysconfig.get_path('platlib'), end='')";
        let installed = Path::new(&text_of(self.command("python").args(["-c", query]))?).join("scifs");
        paths::remove_dir(&installed)?;
        let sources = paths::workspace().join(PACKAGE).join("python/scifs");
        output_of(Command::new("cp").arg("--recursive").arg(sources).arg(&installed))?;
        let module = built.join("libscifs_python.so");
        fs::copy(&module, installed.join("_native.abi3.so"))
            .context(|| format!("copy {}", module.display()))?;
        Ok(())
    }
}
