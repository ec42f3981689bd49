//! Compiles and controls `libscifs.c`, the test driver for libscifs and `scifs exec`.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, ExitStatus, Stdio};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, unbounded};
use scifs_harness::{Sandbox, TIMEOUT, assert_success, libraries};

pub(crate) const PROT_READ: &str = "1";
pub(crate) const PROT_READ_WRITE: &str = "3";
pub(crate) const LOCK_READ: &str = "0";
pub(crate) const LOCK_WRITE: &str = "1";
pub(crate) const NOWAIT: u32 = 2;

fn workspace() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
}

/// How the test driver is linked.
#[derive(Clone, Copy)]
pub(crate) enum Linkage {
    /// With libscifs.so.
    Shared,
    /// With libscifs.a, as C++.
    Archive,
    /// Dynamically linked, without libscifs.
    Plain,
    /// Statically linked, without libscifs.
    Static,
}

/// Compiles `NAME.c`, which does not use libscifs, into the test directory and returns the executable's path.
pub(crate) fn compile_program(sandbox: &Sandbox, name: &str, library: &str) -> String {
    let program = sandbox.path(name);
    let source = format!("{}/cli/{name}.c", env!("CARGO_MANIFEST_DIR"));
    let mut compile = Command::new("gcc");
    compile.args(["-Wall", "-Wextra", "-Werror", "-O1", "-std=gnu23", "-o", &program, &source, library]);
    assert_success(&compile.output().unwrap(), "gcc");
    program
}

/// Compiles `libscifs.c` into the test directory and returns the executable's path.
pub(crate) fn compile(sandbox: &Sandbox, kind: Linkage) -> PathBuf {
    let name = match kind {
        Linkage::Shared => "with-so",
        Linkage::Archive => "with-a",
        Linkage::Plain => "plain",
        Linkage::Static => "static",
    };
    let program = sandbox.dir.join(name);
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/cli/libscifs.c");
    let compiler = if matches!(kind, Linkage::Archive) { "g++" } else { "gcc" };
    let mut compile = Command::new(compiler);
    compile.args(["-Wall", "-Wextra", "-pedantic", "-Werror", "-O1", "-o"]).arg(&program);
    if matches!(kind, Linkage::Shared | Linkage::Archive) {
        compile.arg("-DWITH_LIBSCIFS").arg("-I").arg(workspace().join("bindings/c/include"));
    }
    match kind {
        Linkage::Archive => compile.args(["-std=c++23", "-x", "c++", source, "-x", "none"]),
        _ => compile.args(["-std=gnu23", source]),
    };
    match kind {
        Linkage::Shared => {
            let dir = libraries();
            compile.arg("-L").arg(dir).arg("-lscifs");
            compile.arg(format!("-Wl,-rpath,{}", dir.display()))
        }
        Linkage::Archive => compile.arg(libraries().join("libscifs.a")).args(["-ldl", "-lm"]),
        Linkage::Plain => &mut compile,
        Linkage::Static => compile.arg("-static"),
    };
    assert_success(&compile.arg("-lpthread").output().unwrap(), "compile");
    program
}

/// Copies `scifs` and what `scifs exec` needs to the test directory, where every user can run them. Returns the
/// path of `scifs`.
pub(crate) fn install(sandbox: &Sandbox) -> String {
    for name in ["scifs", "libscifs_preload.so", "scifs-spread-rank"] {
        // A descriptor that this process opened for writing could leak into a fork and cause ETXTBSY.
        let copied = Command::new("cp").arg(libraries().join(name)).arg(&sandbox.dir).output();
        assert_success(&copied.unwrap(), "cp");
    }
    sandbox.path("scifs")
}

/// Builds a command from a line whose words contain no spaces.
pub(crate) fn command(line: &str) -> Command {
    let mut words = line.split_whitespace();
    let mut command = Command::new(words.next().unwrap());
    command.args(words);
    command
}

/// Checks that two drivers see each other's stores to a word, and those of the first one's children.
pub(crate) fn assert_shared((one, here): (&mut Driver, u64), (other, there): (&mut Driver, u64)) {
    for round in 1..5 {
        other.call(&format!("store {there} {round}"));
        assert_eq!(one.call(&format!("fork {here} 100")), format!("0 {}", round + 100));
        assert_eq!(other.number(&format!("load {there}")), round + 100);
        one.call(&format!("store {here} {}", round + 200));
        assert_eq!(other.number(&format!("load {there}")), round + 200);
    }
}

/// A running test driver, killed on drop.
pub(crate) struct Driver {
    child: Child,
    stdin: Option<ChildStdin>,
    responses: Receiver<String>,
}

impl Driver {
    pub(crate) fn start(mut command: Command) -> Self {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let responses = lines(child.stdout.take().unwrap());
        Self { stdin: child.stdin.take(), child, responses }
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn send(&mut self, request: &str) {
        writeln!(self.stdin.as_mut().unwrap(), "{request}").unwrap();
    }

    /// Waits for the next response line.
    pub(crate) fn recv(&mut self) -> String {
        self.responses.recv_timeout(TIMEOUT).unwrap_or_else(|error| panic!("no answer: {error}"))
    }

    pub(crate) fn call(&mut self, request: &str) -> String {
        self.send(request);
        self.recv()
    }

    pub(crate) fn number(&mut self, request: &str) -> u64 {
        let response = self.call(request);
        let word = response.split(' ').next().unwrap();
        let number = match word.strip_prefix("0x") {
            Some(digits) => u64::from_str_radix(digits, 16),
            None => word.parse(),
        };
        number.unwrap_or_else(|_| panic!("{request}: {response}"))
    }

    /// Returns the next response line, or `None` on timeout.
    pub(crate) fn recv_timeout(&mut self, timeout: Duration) -> Option<String> {
        self.responses.recv_timeout(timeout).ok()
    }

    /// Returns whether the driver prints nothing for `time`. A short time can cause a false pass, but never a
    /// false failure.
    pub(crate) fn is_silent(&mut self, time: Duration) -> bool {
        matches!(self.responses.recv_timeout(time), Err(RecvTimeoutError::Timeout))
    }

    /// Maps 64 KiB of a file with mmap(2), and checks that it uses the fast path.
    pub(crate) fn mmap_fast(&mut self, path: &str) -> u64 {
        let address = self.number(&format!("mmap {path} 2 3 1 65536 0 0"));
        assert_eq!(self.call(&format!("backing {address}")), "rw-s fast");
        address
    }

    /// Waits for the driver to exit.
    pub(crate) fn wait(mut self) -> ExitStatus {
        self.child.wait().unwrap()
    }

    pub(crate) fn kill(mut self) {
        self.child.kill().unwrap();
    }

    /// Kills the driver, and returns the lines that have not been received yet.
    pub(crate) fn kill_and_drain(mut self) -> Vec<String> {
        self.child.kill().unwrap();
        self.responses.iter().collect()
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Reads lines on a separate thread so that the caller can wait with a timeout.
fn lines(output: ChildStdout) -> Receiver<String> {
    let (sender, receiver) = unbounded();
    std::thread::spawn(move || {
        for line in BufReader::new(output).lines().map_while(Result::ok) {
            if sender.send(line).is_err() {
                return;
            }
        }
    });
    receiver
}

/// Two mounted nodes, `ant` and `bee`, that share a 64 KiB file.
pub(crate) struct Pair {
    pub(crate) sandbox: Sandbox,
    pub(crate) ant: String,
    pub(crate) bee: String,
}

impl Pair {
    pub(crate) fn new(test: &str) -> Self {
        let sandbox = Sandbox::new(test);
        let ant = sandbox.mount("ant", "allow_other");
        let bee = sandbox.join("bee", "ant", "allow_other");
        sandbox.ok(&["create", &format!("{ant}/file"), "--size", "64K"]);
        Self { sandbox, ant, bee }
    }

    /// Starts one driver per node.
    pub(crate) fn programs(&self) -> [Driver; 2] {
        let program = compile(&self.sandbox, Linkage::Shared);
        [Driver::start(Command::new(&program)), Driver::start(Command::new(&program))]
    }

    pub(crate) fn files(&self) -> [String; 2] {
        [format!("{}/file", self.ant), format!("{}/file", self.bee)]
    }
}
