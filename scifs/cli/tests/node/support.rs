//! Test fixtures that run nodes as child processes, with a separate runtime directory per test.

use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;

/// A generous upper bound for any wait on a loaded host.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Sandbox {
    dir: TempDir,
}

impl Sandbox {
    pub(crate) fn new(test: &str) -> Self {
        let dir = TempDir::with_prefix(format!("scifs-node-{test}-")).unwrap();
        std::fs::set_permissions(&dir, std::os::unix::fs::PermissionsExt::from_mode(0o700)).unwrap();
        Self { dir }
    }

    pub(crate) fn file(&self, name: &str, content: &[u8], mode: u32) -> String {
        let path = self.dir.path().join(name);
        std::fs::write(&path, content).unwrap();
        std::fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(mode)).unwrap();
        path.display().to_string()
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_scifs"));
        command.args(arguments).env("SCIFS_RUNTIME_DIR", self.dir.path()).stdin(Stdio::null());
        command
    }

    /// Runs `scifs` to completion.
    pub(crate) fn scifs(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().unwrap()
    }

    /// Starts a node and waits until it has joined.
    pub(crate) fn node(&self, name: &str, options: &str) -> Node<'_> {
        let all = format!("name={name},memory=64M,{options}");
        let mut child = self
            .command(&["node", "-o", &all])
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let mut node = Node { sandbox: self, name: name.into(), child, address: String::new() };
        match line.split("listens on ").nth(1).and_then(|rest| rest.split(';').next()) {
            Some(address) => node.address = address.into(),
            None => {
                let mut stderr = String::new();
                let _ = node.child.kill();
                node.child.stderr.take().unwrap().read_to_string(&mut stderr).unwrap();
                panic!("{name} did not become a member: {stderr}");
            }
        }
        node
    }
}

/// A node process, killed on drop.
pub(crate) struct Node<'a> {
    sandbox: &'a Sandbox,
    pub(crate) name: String,
    pub(crate) child: Child,
    pub(crate) address: String,
}

impl Node<'_> {
    pub(crate) fn status(&self) -> Value {
        let output = self.sandbox.scifs(&["status", &self.name, "--json"]);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        serde_json::from_slice(&output.stdout).unwrap()
    }

    pub(crate) fn members(&self) -> Vec<String> {
        let status = self.status();
        let members = status["members"].as_array().unwrap();
        members.iter().map(|member| member["name"].as_str().unwrap().to_owned()).collect()
    }

    pub(crate) fn signal(&self, signal: rustix::process::Signal) {
        rustix::process::kill_process(rustix::process::Pid::from_child(&self.child), signal).unwrap();
    }

    /// Waits for the process to exit and returns its exit code.
    pub(crate) fn wait_for_exit(&mut self) -> Option<i32> {
        wait_for("the node to exit", || self.child.try_wait().unwrap()).code()
    }
}

impl Drop for Node<'_> {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Polls until `poll` returns a value. Panics after [`TIMEOUT`].
pub(crate) fn wait_for<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(value) = poll() {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}
