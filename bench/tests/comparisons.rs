//! Runs the mount and vm benchmarks with the real baselines and a plain directory in place of SciFS. Checks
//! the reports, and that no mount or directory is left behind however a run ends.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

/// Generous limit for steps that take a second on an idle machine.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A fake `scifs` whose two "mounts" are the same directory, and therefore coherent.
const FAKE_SCIFS: &str = r#"#!/bin/sh
case "$1 $2" in
"dev up") mkdir "$5/n1" && ln -s n1 "$5/n2" ;;
"dev down") rm -r "$3/n1" "$3/n2" ;;
*) exit 1 ;;
esac
"#;

/// A temporary directory that holds the fake `scifs` and the workers' TMPDIR.
struct Sandbox {
    dir: PathBuf,
}

impl Sandbox {
    fn new(test: &str) -> Self {
        let dir = tempfile::TempDir::with_prefix(format!("scifs-{test}-")).unwrap().keep();
        std::fs::create_dir_all(dir.join("workers")).unwrap();
        let sandbox = Self { dir };
        std::fs::write(sandbox.scifs(), FAKE_SCIFS).unwrap();
        std::fs::set_permissions(sandbox.scifs(), PermissionsExt::from_mode(0o755)).unwrap();
        sandbox
    }

    fn scifs(&self) -> PathBuf {
        self.dir.join("scifs")
    }

    fn bench(&self, arguments: &[&str]) -> Command {
        self.compare("mount", arguments)
    }

    fn compare(&self, what: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_scifs-bench"));
        command.args([what, "--effort=1", "--scifs"]).arg(self.scifs()).args(arguments);
        command.env("TMPDIR", self.dir.join("workers")).stdin(Stdio::null());
        command
    }

    fn leftovers(&self) -> Vec<String> {
        let entries = std::fs::read_dir(self.dir.join("workers")).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    fn wait_until(&self, what: &str, condition: impl Fn(&[String]) -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        while !condition(&self.leftovers()) {
            assert!(Instant::now() < deadline, "timed out waiting until {what}: {:?}", self.leftovers());
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Starts a very long benchmark and waits until the baseline is being mounted.
    fn started(&self) -> Child {
        let mut command = self.bench(&["--rounds=1000"]);
        let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        self.wait_until("mounted", |leftovers| leftovers.iter().any(|name| name.ends_with("baseline-2")));
        child
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        // Never delete recursively through a live mount.
        if is_mounted_below(&self.dir) {
            eprintln!("leftover mounts under {}", self.dir.display());
            return;
        }
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

fn is_mounted_below(dir: &Path) -> bool {
    std::fs::read_to_string("/proc/self/mounts").unwrap().contains(dir.to_str().unwrap())
}

fn wait_for_exit(child: &mut Child) -> ExitStatus {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(status) = child.try_wait().unwrap() {
            return status;
        }
        assert!(Instant::now() < deadline, "the benchmark did not exit");
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn every_workload_reports_baseline_and_references() {
    let sandbox = Sandbox::new("all");
    let output = sandbox.bench(&["--rounds=2", "--json"]).output().unwrap();
    assert!(output.status.success(), "{}", stderr(&output));
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let lines = report["lines"].as_array().unwrap();
    // Spinning and blocking.
    assert_eq!(lines.len(), 2 * 14);
    for line in lines {
        for key in ["floor", "scifs"] {
            assert!(line[key]["median"].as_f64().unwrap() > 0.0, "{line}");
        }
        for reference in line["references"].as_array().unwrap() {
            assert!(reference[1]["median"].as_f64().unwrap() > 0.0, "{line}");
        }
        assert_eq!(line["target"].is_null(), line["references"].as_array().unwrap().is_empty());
    }
    assert_eq!(sandbox.leftovers(), [""; 0]);
    assert!(!is_mounted_below(&sandbox.dir));
}

#[test]
fn interrupted_benchmark_fails_and_cleans_up() {
    let sandbox = Sandbox::new("interrupted");
    let mut child = sandbox.started();
    kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    assert!(!wait_for_exit(&mut child).success());
    assert_eq!(sandbox.leftovers(), [""; 0]);
    assert!(!is_mounted_below(&sandbox.dir));
}

#[test]
fn workers_clean_up_when_the_benchmark_is_killed() {
    let sandbox = Sandbox::new("killed");
    let mut child = sandbox.started();
    child.kill().unwrap();
    wait_for_exit(&mut child);
    sandbox.wait_until("cleaned up", <[String]>::is_empty);
    assert!(!is_mounted_below(&sandbox.dir));
}

#[test]
fn cluster_startup_failure_reports_the_cause() {
    let sandbox = Sandbox::new("refused");
    std::fs::write(sandbox.scifs(), "#!/bin/sh\necho 'no cluster today' >&2\nexit 32\n").unwrap();
    let output = sandbox.bench(&[]).output().unwrap();
    assert!(!output.status.success());
    assert!(stderr(&output).contains("no cluster today"), "{}", stderr(&output));
    assert_eq!(sandbox.leftovers(), [""; 0]);
}

/// The baseline round must succeed first. Mapping the fake mount through libscifs then fails.
#[test]
fn vm_benchmark_rejects_memory_outside_the_fast_path() {
    let sandbox = Sandbox::new("slow");
    let output = sandbox.compare("vm", &["--rounds=1", "--only=exclusive migration"]).output().unwrap();
    assert!(!output.status.success());
    assert!(stderr(&output).contains("is not on a SciFS mount"), "{}", stderr(&output));
    assert!(!stderr(&output).contains("baseline"), "{}", stderr(&output));
    assert_eq!(sandbox.leftovers(), [""; 0]);
}
