//! Finds the JDK and checks its version.

use std::collections::BTreeSet;
use std::env;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use scifs_jobs::IoContext;

use super::error::JavaError;

const VERSION_MIN: u32 = 17;
/// Variables that add options to every JVM. They are meant for the user's program.
pub(crate) const OPTION_VARIABLES: [&str; 3] = ["JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS", "_JAVA_OPTIONS"];
/// The directories into which packages and tools install JDKs. A relative one starts at the home.
const JDK_PARENTS: [&str; 7] =
    [".jdks", ".sdkman/candidates/java", "/usr/lib/jvm", "/usr/lib64/jvm", "/usr/java", "/opt", "/opt/java"];

#[derive(Debug)]
pub(crate) struct Jdk {
    /// The real path of the installation.
    pub(crate) home: PathBuf,
    pub(crate) version: String,
}

impl Jdk {
    pub(crate) fn find() -> Result<Self, JavaError> {
        let java = find_java()?;
        let (home, version) = read_release(&java).or_else(|| query_properties(&java)).ok_or_else(|| {
            JavaError::NoJdk(format!("{} does not report its version and location", java.display()))
        })?;
        if feature_release(&version) < VERSION_MIN {
            return Err(JavaError::OldJdk { home, version });
        }
        Ok(Self { home: home.canonicalize().context("resolve", &home)?, version })
    }

    /// Finds a JDK for a job whose rank 0 has this version at this path. The same update is preferred.
    pub(crate) fn find_like(version: &str, home: &Path) -> Result<Self, JavaError> {
        let mut homes = vec![home.to_owned()];
        for parent in JDK_PARENTS {
            let entries = fs::read_dir(env::home_dir().unwrap_or_default().join(parent));
            homes.extend(entries.into_iter().flatten().flatten().map(|entry| entry.path()));
        }
        let mut all: Vec<_> =
            Self::find().into_iter().chain(homes.iter().filter_map(|home| Self::at(home))).collect();
        all.sort_by_key(|jdk| jdk.version != version);
        let versions: BTreeSet<_> = all.iter().map(|jdk| jdk.version.clone()).collect();
        let found = if versions.is_empty() { "none".into() } else { Vec::from_iter(versions).join(", ") };
        let release = feature_release(version);
        all.into_iter()
            .find(|jdk| feature_release(&jdk.version) == release)
            .ok_or(JavaError::NoMatchingJdk { release, found })
    }

    /// Describes a JDK that the user has not named on this host, unless another user could have put it there.
    fn at(home: &Path) -> Option<Self> {
        let java = home.join("bin/java").canonicalize().ok()?;
        let (home, version) = read_release(&java)?;
        java.ancestors().all(is_trusted).then_some(Self { home, version })
    }

    pub(crate) fn java(&self) -> PathBuf {
        self.home.join("bin/java")
    }

    pub(crate) fn jcmd(&self) -> PathBuf {
        self.home.join("bin/jcmd")
    }
}

/// Returns the first number of a version, or 0.
fn feature_release(version: &str) -> u32 {
    version.split(|c: char| !c.is_ascii_digit()).next().and_then(|digits| digits.parse().ok()).unwrap_or(0)
}

/// Returns whether only this user and root can replace a file, or the files in a directory.
pub(crate) fn is_trusted(path: &Path) -> bool {
    let uid = rustix::process::getuid().as_raw();
    let gid = rustix::process::getgid().as_raw();
    path.metadata().is_ok_and(|it| {
        // Many distributions give each user a group of their own, and a umask of 002.
        let writers = if it.gid() == gid { 0o002 } else { 0o022 };
        [0, uid].contains(&it.uid()) && (it.mode() & writers == 0 || it.mode() & libc::S_ISVTX != 0)
    })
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
