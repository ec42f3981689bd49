//! Builds the example programs and runs them on the demo's mounts.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::cluster::Cluster;
use crate::error::{Context, Error, output_of};
use crate::{java, paths};

/// The time limit of one example, generous enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The same for the Java example, whose first run instruments the class library.
const JAVA_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) struct Programs {
    classes: PathBuf,
    dir: PathBuf,
    sources: PathBuf,
}

pub(super) fn build() -> Result<Programs, Error> {
    let dir = paths::target().join("examples");
    std::fs::create_dir_all(&dir).context(|| format!("make {}", dir.display()))?;
    let classes = java::compile("examples/java/Render.java", "demo")?;
    let programs = Programs { classes, dir, sources: paths::workspace().join("examples") };
    for name in ["ring", "pingpong"] {
        let source = programs.source(&format!("{name}.c"));
        let program = programs.program(&format!("{name}-c"));
        output_of(Command::new("cc").arg("-O2").arg("-o").args([program, source]))?;
    }
    let include = paths::workspace().join("client/include");
    let libraries = paths::demo();
    let source = programs.source("libscifs/board.c");
    let program = programs.program("board-c");
    let mut board = Command::new("cc");
    board
        .args(["-O2", "-Wall", "-Wextra", "-pedantic", "-std=c99", "-I"])
        .arg(include)
        .arg("-o")
        .args([program, source]);
    board.arg("-L").arg(&libraries).arg("-lscifs").arg(format!("-Wl,-rpath,{}", libraries.display()));
    output_of(&mut board)?;
    let source = programs.source("ring.rs");
    let program = programs.program("ring-rust");
    output_of(Command::new("rustc").args(["-O", "--edition", "2024", "-o"]).args([program, source]))?;
    Ok(programs)
}

impl Programs {
    fn source(&self, name: &str) -> PathBuf {
        self.sources.join(name)
    }

    fn program(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Runs the Java example on a temporary cluster.
    pub(super) fn render(&self) -> Result<(), Error> {
        let classes = self.classes.to_string_lossy();
        let image = self.program("render.png");
        let arguments = ["java", "--nodes", "3", "-cp", &classes, "Render", &image.to_string_lossy()];
        println!("  scifs {}", arguments.join(" "));
        let mut scifs = Command::new(paths::demo().join("scifs"));
        java::export_agent(&mut scifs).args(arguments);
        Running::start(scifs)?.finish(JAVA_TIMEOUT).map(drop)
    }

    /// Runs the linked-list example in C, Python and Rust, each on its own node.
    pub(super) fn ring(&self, cluster: &Cluster, notes: u32) -> Result<(), Error> {
        let mut python = Command::new("python3");
        python.arg(self.source("ring.py"));
        let processes = [
            (Command::new(self.program("ring-c")), "C on n1"),
            (python, "Python on n2"),
            (Command::new(self.program("ring-rust")), "Rust on n3"),
        ];
        let count = processes.len().to_string();
        let mut running = Vec::new();
        for (rank, (mut command, name)) in processes.into_iter().enumerate() {
            let file = format!("{}/ring", cluster.mountpoint(rank + 1));
            command.args([&file, &rank.to_string(), &count, &notes.to_string(), name]);
            running.push(Running::start(command)?);
        }
        running.into_iter().try_for_each(|program| program.finish(TIMEOUT).map(drop))
    }

    /// Runs the libscifs example, which uses locks and waits across nodes.
    pub(super) fn board(&self, cluster: &Cluster) -> Result<(), Error> {
        let mut python = Command::new("python3");
        python.arg(self.source("libscifs/board.py"));
        python.env("LIBSCIFS", paths::demo().join("libscifs.so"));
        let processes = [
            (Command::new(self.program("board-c")), "C on n1"),
            (python, "Python on n2"),
            (Command::new(paths::demo().join("examples/board")), "Rust on n3"),
        ];
        let count = processes.len().to_string();
        let mut running = Vec::new();
        for (rank, (mut command, name)) in processes.into_iter().enumerate() {
            let file = format!("{}/board", cluster.mountpoint(rank + 1));
            command.args([&file, &rank.to_string(), &count, name]);
            running.push(Running::start(command)?);
        }
        running.into_iter().try_for_each(|program| program.finish(TIMEOUT).map(drop))
    }

    /// Runs the unmodified Python example on the fast path.
    pub(super) fn ring_by_exec(&self, cluster: &Cluster) -> Result<(), Error> {
        let file = format!("{}/alone", cluster.mountpoint(2));
        cluster.scifs(&["create", &file, "--size", "1M"])?;
        let mut exec = cluster.command(&["exec", "--verbose", "--user-mode-only", "--", "python3"]);
        exec.arg(self.source("ring.py")).args([&file, "0", "1", "3", "Python"]);
        Running::start(exec)?.finish(TIMEOUT).map(drop)
    }

    /// Measures one dirty-page migration between two nodes, in microseconds.
    pub(super) fn pingpong(&self, cluster: &Cluster, rounds: u32) -> Result<f64, Error> {
        let page_file = |node: usize| format!("{}/ball", cluster.mountpoint(node));
        cluster.scifs(&["create", &page_file(1), "--size", "4K"])?;
        let mut running = Vec::new();
        for rank in [1, 0] {
            let mut command = Command::new(self.program("pingpong-c"));
            command
                .args([&page_file(rank + 1), &rank.to_string(), &rounds.to_string()])
                .stdout(Stdio::piped());
            running.push(Running::start(command)?);
        }
        let mut printed = String::new();
        for program in running {
            printed.push_str(&program.finish(TIMEOUT)?);
        }
        printed.trim().parse().map_err(|_| Error::Usage(format!("pingpong printed {printed:?}, not a time")))
    }
}

/// A child process that is killed on drop.
struct Running {
    child: Child,
    name: String,
}

impl Running {
    fn start(mut command: Command) -> Result<Self, Error> {
        let name = Path::new(command.get_program()).display().to_string();
        let child = command
            .stdin(Stdio::null())
            .spawn()
            .map_err(|source| Error::Spawn { program: name.clone(), source })?;
        Ok(Self { child, name })
    }

    /// Waits for the process to exit and returns its standard output, if that was piped.
    fn finish(mut self, timeout: Duration) -> Result<String, Error> {
        let deadline = Instant::now() + timeout;
        loop {
            match self.child.try_wait().context(|| format!("wait for {}", self.name))? {
                Some(status) if status.success() => break,
                Some(status) => return Err(Error::Usage(format!("{} failed: {status}", self.name))),
                None if Instant::now() > deadline => {
                    return Err(Error::Usage(format!(
                        "{} did not exit within {} s",
                        self.name,
                        timeout.as_secs()
                    )));
                }
                None => sleep(Duration::from_millis(20)),
            }
        }
        let mut printed = String::new();
        if let Some(mut output) = self.child.stdout.take() {
            std::io::Read::read_to_string(&mut output, &mut printed)
                .context(|| format!("read from {}", self.name))?;
        }
        Ok(printed)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // Normally the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
