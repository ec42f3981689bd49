//! Finds the JDK and checks its version.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use scifs_jobs::IoContext;

use super::error::JavaError;

const VERSION_MIN: u32 = 17;
/// Variables that add options to every JVM. They are meant for the user's program.
const OPTION_VARIABLES: [&str; 3] = ["JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS", "_JAVA_OPTIONS"];

#[derive(Debug)]
pub(crate) struct Jdk {
    /// The real path of the installation.
    pub(crate) home: PathBuf,
}

impl Jdk {
    pub(crate) fn find() -> Result<Self, JavaError> {
        let java = find_java()?;
        let (home, version) = read_release(&java).or_else(|| query_properties(&java)).ok_or_else(|| {
            JavaError::NoJdk(format!("{} does not report its version and location", java.display()))
        })?;
        let major = version.split(|c: char| !c.is_ascii_digit()).next().and_then(|major| major.parse().ok());
        if major.is_none_or(|major: u32| major < VERSION_MIN) {
            return Err(JavaError::OldJdk { home, version });
        }
        Ok(Self { home: home.canonicalize().context("resolve", &home)? })
    }

    pub(crate) fn java(&self) -> PathBuf {
        self.home.join("bin/java")
    }

    pub(crate) fn jcmd(&self) -> PathBuf {
        self.home.join("bin/jcmd")
    }
}

/// Prepares a program of the JDK that the launcher runs for its own purposes.
pub(crate) fn tool(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.stdin(Stdio::null());
    for variable in OPTION_VARIABLES {
        command.env_remove(variable);
    }
    command
}

fn find_java() -> Result<PathBuf, JavaError> {
    if let Some(home) = env::var_os("JAVA_HOME").filter(|home| !home.is_empty()).map(PathBuf::from) {
        let missing = |_| JavaError::NoJdk(format!("JAVA_HOME is {}, which has no bin/java", home.display()));
        return home.join("bin/java").canonicalize().map_err(missing);
    }
    env::split_paths(&env::var_os("PATH").unwrap_or_default())
        .find_map(|dir| dir.join("java").canonicalize().ok().filter(|java| java.is_file()))
        .ok_or_else(|| JavaError::NoJdk("JAVA_HOME is not set and PATH has no java".into()))
}

/// Returns the home and the version without starting a JVM.
fn read_release(java: &Path) -> Option<(PathBuf, String)> {
    let home = java.parent()?.parent()?;
    let release = fs::read_to_string(home.join("release")).ok()?;
    let version = release.lines().find_map(|line| line.strip_prefix("JAVA_VERSION="))?;
    Some((home.into(), version.trim_matches('"').into()))
}

/// Asks the JVM for its home and version. This also works if `java` is a wrapper script.
fn query_properties(java: &Path) -> Option<(PathBuf, String)> {
    let mut command = Command::new(java);
    let output =
        command.args(["-XshowSettings:properties", "-version"]).stdin(Stdio::null()).output().ok()?;
    let text = String::from_utf8_lossy(&output.stderr);
    let property = |prefix| text.lines().find_map(|line| line.trim_start().strip_prefix(prefix));
    Some((property("java.home = ")?.into(), property("java.version = ")?.into()))
}
