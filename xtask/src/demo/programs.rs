//! Builds the example programs and runs them on the demo's mounts.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::cluster::Cluster;
use crate::error::{Context, Error, output_of};
use crate::install::read;
use crate::{java, paths};

/// The time limit of one example, generous enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(300);

/// This takes several seconds on one CPU, so that the start of a job hardly matters.
pub(super) const INPUT_MIB: usize = 2;

const INPUT: &str = "input";

/// Each thread takes whole blocks, and one of the default size would hold all of the input. The demo's nodes
/// are not optimized and move pages several times as slowly as usual, so a deep search adds work for each byte.
const XZ_OPTIONS: [&str; 5] = [
    "--threads=2",
    "--block-size=128KiB",
    "--lzma2=dict=128KiB,mf=hc3,nice=273,depth=1000",
    "--keep",
    "--force",
];

/// The length of the linked list.
const NOTES: usize = 6;

pub(super) struct Programs {
    classes: PathBuf,
    dir: PathBuf,
    sources: PathBuf,
}

pub(super) struct Compression {
    /// From the start of the first process to the exit of the last.
    pub(super) time: Duration,
    pub(super) compressed: Vec<u8>,
}

pub(super) struct Rendering {
    pub(super) output: String,
    pub(super) image: PathBuf,
    pub(super) equals_plain_java: bool,
}

pub(super) fn build() -> Result<Programs, Error> {
    let dir = paths::target().join("examples");
    std::fs::create_dir_all(&dir).context(|| format!("make {}", dir.display()))?;
    let classes = java::compile("examples/java/Render.java", "demo")?;
    let programs = Programs { classes, dir, sources: paths::workspace().join("examples") };
    programs.compile(Command::new("gcc").arg("-O2"), "ring.c", "ring-c")?;
    programs.compile(Command::new("rustc").args(["-O", "--edition", "2024"]), "ring.rs", "ring-rust")?;
    Ok(programs)
}

impl Programs {
    fn source(&self, name: &str) -> PathBuf {
        self.sources.join(name)
    }

    fn program(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    fn compile(&self, compiler: &mut Command, source: &str, program: &str) -> Result<(), Error> {
        output_of(compiler.arg(self.source(source)).arg("-o").arg(self.program(program))).map(drop)
    }

    /// The input of xz is the executable that has just been built, cut or repeated to the right size.
    pub(super) fn write_input(&self) -> Result<(), Error> {
        let executable = read(&paths::demo().join("scifs"))?;
        let bytes: Vec<u8> = executable.into_iter().cycle().take(INPUT_MIB << 20).collect();
        let input = self.program(INPUT);
        std::fs::write(&input, bytes).context(|| format!("write {}", input.display()))
    }

    pub(super) fn compress_plainly(&self, cpu: usize) -> Result<Compression, Error> {
        self.compress(vec![confined_to(cpu)])
    }

    /// Runs xz with one rank on each of the CPUs.
    pub(super) fn compress_on_nodes(&self, cluster: &Cluster, cpus: &[usize]) -> Result<Compression, Error> {
        let mut launchers = Vec::new();
        for (rank, &cpu) in cpus.iter().enumerate() {
            let scifs = cluster.rank("spread", rank, cpus.len());
            let mut launcher = confined_to(cpu);
            launcher.arg(scifs.get_program()).args(scifs.get_args()).arg("--");
            launchers.push(launcher);
        }
        self.compress(launchers)
    }

    /// Appends the command of xz to each launcher, and runs them together.
    fn compress(&self, mut launchers: Vec<Command>) -> Result<Compression, Error> {
        let input = self.program(INPUT);
        for launcher in &mut launchers {
            launcher.arg("xz").args(XZ_OPTIONS).arg(&input);
        }
        let started = Instant::now();
        run_together(launchers)?;
        let time = started.elapsed();
        let output = input.with_extension("xz");
        let compressed = read(&output)?;
        // The next run must not pass with this one's result.
        std::fs::remove_file(&output).context(|| format!("remove {}", output.display()))?;
        Ok(Compression { time, compressed })
    }

    /// Runs the Java example on two nodes, and under plain `java`.
    pub(super) fn render(&self, cluster: &Cluster) -> Result<Rendering, Error> {
        let image = self.program("render.png");
        let reference = self.program("render-plain.png");
        let render = |mut launcher: Command, image: &Path| {
            java::export_agent(&mut launcher).arg("-cp").arg(&self.classes).arg("Render").arg(image);
            launcher
        };
        let outputs = run_together(vec![
            render(cluster.rank("java", 0, 2), &image),
            render(cluster.rank("java", 1, 2), &image),
            render(Command::new("java"), &reference),
        ])?;
        let equals_plain_java = read(&image)? == read(&reference)?;
        Ok(Rendering { output: outputs[0].clone(), image, equals_plain_java })
    }

    /// Runs the linked-list example in C, Python and Rust, each on its own node. Returns a line for each note.
    pub(super) fn ring(&self, cluster: &Cluster) -> Result<Vec<String>, Error> {
        let file = |node| format!("{}/ring", cluster.mountpoint(node));
        cluster.scifs(&["create", &file(1), "--size", "1M"])?;
        let mut python = Command::new("python3");
        python.arg(self.source("ring.py"));
        let mut players =
            vec![Command::new(self.program("ring-c")), python, Command::new(self.program("ring-rust"))];
        let names = ["C on n1", "Python on n2", "Rust on n3"];
        for (rank, player) in players.iter_mut().enumerate() {
            let numbers = [rank, names.len(), NOTES].map(|number| number.to_string());
            player.arg(file(rank + 1)).args(numbers).arg(names[rank]);
        }
        let outputs = run_together(players)?;
        let mut notes = Vec::new();
        for note in 0..NOTES {
            // The programs take turns, so the author of the previous note goes without saying.
            let line = outputs[note % names.len()].lines().nth(note / names.len());
            let line = line.ok_or_else(|| Error::Usage(format!("the list is too short: {outputs:?}")))?;
            notes.push(line.split_once(" by ").map_or(line, |(link, _author)| link).to_owned());
        }
        Ok(notes)
    }
}

/// Prepares `taskset`, to which the caller adds a program.
fn confined_to(cpu: usize) -> Command {
    let mut taskset = Command::new("taskset");
    taskset.args(["--cpu-list", &cpu.to_string()]);
    taskset
}

/// Runs programs at the same time, and returns the output of each. That must fit into a pipe.
fn run_together(commands: Vec<Command>) -> Result<Vec<String>, Error> {
    let running: Vec<_> = commands.into_iter().map(Running::start).collect::<Result<_, _>>()?;
    running.into_iter().map(Running::finish).collect()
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
            .stdout(Stdio::piped())
            .spawn()
            .map_err(|source| Error::Spawn { program: name.clone(), source })?;
        Ok(Self { child, name })
    }

    /// Waits for the process to exit and returns its standard output.
    fn finish(mut self) -> Result<String, Error> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match self.child.try_wait().context(|| format!("wait for {}", self.name))? {
                Some(status) if status.success() => break,
                Some(status) => return Err(Error::Usage(format!("{} failed: {status}", self.name))),
                None if Instant::now() > deadline => {
                    return Err(Error::Usage(format!(
                        "{} did not exit within {} s",
                        self.name,
                        TIMEOUT.as_secs()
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
