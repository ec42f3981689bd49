//! Builds the Java parts of the project with Maven and javac.

use std::path::PathBuf;
use std::process::Command;

use crate::error::Error;
use crate::once::Once;
use crate::paths;
use crate::setup::{self, Capability};

pub(crate) const ADAPTER_POM: &str = "jvm-adapter/pom.xml";
pub(crate) const AGENT_JAR: &str = "jvm-adapter/agent/target/scifs-jvm.jar";
pub(crate) const API_JAR: &str = "jvm-adapter/api/target/scifs-api.jar";

/// Prepares a non-interactive Maven command for a project in the source tree.
pub(crate) fn maven(pom: &str) -> Command {
    let mut command = Command::new("mvn");
    command.current_dir(paths::workspace()).args(["--batch-mode", "--no-transfer-progress", "--file", pom]);
    // A build is too short to repay the optimizing compiler. The user's own options take precedence.
    let own_options = std::env::var("MAVEN_OPTS").unwrap_or_default();
    command.env("MAVEN_OPTS", format!("-XX:TieredStopAtLevel=1 {own_options}"));
    command
}

/// Builds the jars of the JVM adapter. Prints nothing, so it can run beside the compiler.
pub(crate) fn build_adapter() -> Result<(), Error> {
    // Maven takes many seconds even if nothing has changed, and several test suites need the jars.
    static BUILT: Once = Once::new();
    BUILT.run(|| {
        setup::ensure(&[Capability::Java])?;
        package(ADAPTER_POM, &["--projects", "agent,api"])
    })
}

/// Builds a project's jars without testing them.
pub(crate) fn package(pom: &str, options: &[&str]) -> Result<(), Error> {
    let _lock = paths::lock("maven")?;
    let output = maven(pom).args(options).args(["--quiet", "-Dmaven.test.skip", "package"]).output();
    let output = output.map_err(|source| Error::Spawn { program: "mvn".into(), source })?;
    if output.status.success() {
        return Ok(());
    }
    // Maven prints its errors on stdout.
    let stderr = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).trim_end().to_owned();
    Err(Error::Failed { command: format!("mvn --file {pom} package"), status: output.status, stderr })
}

/// Compiles a source file into `target/classes/DIR`, and returns that directory.
pub(crate) fn compile(source: &str, dir: &str) -> Result<PathBuf, Error> {
    let classes = paths::target().join("classes").join(dir);
    let mut javac = Command::new("javac");
    javac.args(["--release", "17", "-d"]).arg(&classes).arg(paths::workspace().join(source));
    crate::error::output_of(&mut javac).map(|_| classes)
}

/// Tells `scifs java` where the agent is, which it cannot infer if `CARGO_TARGET_DIR` is set.
pub(crate) fn export_agent(command: &mut Command) -> &mut Command {
    command.env("SCIFS_JVM_JAR", paths::workspace().join(AGENT_JAR))
}
