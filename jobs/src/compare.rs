//! `--compare` runs a program plainly and then as a job, and prints both times.

use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use scifs_command::{CliError, CommandError};
use scifs_control::exit::Exit;

use crate::sys::signal_after_parent;
use crate::{IoContext, Site};

const OPTION: &str = "--compare";
const INPUT: &str = "the standard input";

#[derive(Debug, thiserror::Error)]
enum CompareError {
    #[error("--compare needs --hosts, --hostfile or --nodes, because it starts all ranks itself")]
    OtherLauncher,
    #[error("--compare cannot give a pipe to two runs; redirect the input from a file or from /dev/null")]
    Pipe,
    #[error("the run {run} has failed ({status}), so nothing is compared")]
    Failed { run: &'static str, status: ExitStatus },
}

impl CommandError for CompareError {
    fn exit(&self) -> Exit {
        match self {
            Self::OtherLauncher | Self::Pipe => Exit::Usage,
            Self::Failed { .. } => Exit::Failed,
        }
    }
}

/// The standard input, which both runs read from the same position.
struct Input {
    file: File,
    /// A terminal or a device has none.
    position: Option<u64>,
}

impl Input {
    fn open() -> Result<Self, CliError> {
        let mut file = File::from(std::io::stdin().as_fd().try_clone_to_owned().context("use", INPUT)?);
        let kind = file.metadata().context("use", INPUT)?.file_type();
        if kind.is_fifo() || kind.is_socket() {
            return Err(CompareError::Pipe.into());
        }
        let position = kind.is_file().then(|| file.stream_position()).transpose().context("use", INPUT)?;
        Ok(Self { file, position })
    }

    fn rewind(&mut self) -> Result<(), CliError> {
        if let Some(position) = self.position {
            self.file.seek(SeekFrom::Start(position)).context("rewind", INPUT)?;
        }
        Ok(())
    }
}

/// Runs the plain command, and then this process's own command line without the option.
pub fn run(site: &Site, mut plain: Command) -> Result<(), CliError> {
    if !site.has_hosts() && site.nodes.is_none() {
        return Err(CompareError::OtherLauncher.into());
    }
    let mut input = Input::open()?;
    let mut arguments: Vec<_> = std::env::args_os().skip(1).collect();
    // Any later one belongs to the program.
    let position = arguments.iter().position(|argument| argument == OPTION).expect("the option is given");
    arguments.remove(position);
    let mut job = Command::new(std::env::current_exe().context("find", "this program")?);
    job.args(arguments);

    let plain_time = time("without SciFS", &mut plain)?;
    input.rewind()?;
    let job_time = time("with SciFS", &mut job)?;
    if site.nodes.is_some() {
        eprintln!("scifs: --nodes adds no processors; use --hosts to see what other machines give");
    }
    eprintln!("scifs: {}", summary(plain_time, job_time));
    Ok(())
}

fn time(run: &'static str, command: &mut Command) -> Result<Duration, CliError> {
    eprintln!("scifs: running the program {run}");
    let start = Instant::now();
    let status = signal_after_parent(command, Signal::TERM).status().context("run", command.get_program())?;
    if status.success() { Ok(start.elapsed()) } else { Err(CompareError::Failed { run, status }.into()) }
}

fn summary(plain: Duration, job: Duration) -> String {
    format!(
        "without SciFS {:.2} s, with SciFS {:.2} s: the speed-up is {:.2}",
        plain.as_secs_f64(),
        job.as_secs_f64(),
        plain.div_duration_f64(job)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn speed_up_is_above_one_if_the_job_is_faster() {
        assert_eq!(
            summary(Duration::from_secs(30), Duration::from_secs(12)),
            "without SciFS 30.00 s, with SciFS 12.00 s: the speed-up is 2.50"
        );
    }
}
