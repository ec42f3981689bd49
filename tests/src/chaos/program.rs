//! Starts and controls the processes of `program.py`.

use std::path::Path;
use std::time::Instant;

use super::Result;
use super::abort::{Abort, POLL_INTERVAL};
use super::cluster::Paths;
use super::network::Host;
use crate::shared::subprocess::{RecvError, Worker};

/// Debian's interpreter, which has the module of python3-lmdb.
const PYTHON: &str = "/usr/bin/python3";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Sqlite,
    Lmdb,
    Files,
    Locker,
    Postgres,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reply {
    Done(String),
    /// Another process holds a lock, or a server is recovering.
    Busy,
    /// The command has failed, or the process has died.
    Failed(String),
}

/// A process, which is killed on drop.
pub(super) struct Program {
    worker: Worker,
    abort: Abort,
    /// Names the process and its last command in errors.
    name: String,
    command: String,
}

impl Program {
    pub(super) fn spawn(paths: &Paths, abort: &Abort, host: Host, role: Role) -> Result<Self> {
        let role_name = format!("{role:?}").to_lowercase();
        let mut arguments = vec![host.nsenter_option()];
        arguments.extend(["setpriv", "--pdeathsig=KILL", "prlimit", "--core=0"].map(String::from));
        if role == Role::Lmdb {
            // Its writers share a pthread mutex.
            arguments.extend([paths.scifs.display().to_string(), "exec".into(), "--".into()]);
        }
        let mut script = include_str!("program.py").to_owned();
        if role == Role::Postgres {
            arguments.extend(["unshare", "--pid", "--ipc", "--kill-child"].map(String::from));
            script += include_str!("postgres.py");
        }
        script += "serve()";
        arguments.extend([PYTHON, "-I", "-c", &script, &role_name].map(String::from));
        arguments.push(paths.mountpoint(host).display().to_string());
        let worker = Worker::spawn(Path::new("nsenter"), &arguments)?;
        Ok(Self {
            worker,
            abort: abort.clone(),
            name: format!("{role_name} on {host}"),
            command: String::new(),
        })
    }

    /// Sends a command without waiting for its reply.
    pub(super) fn send(&mut self, command: &str) {
        self.worker.send(command);
        self.command = command.into();
    }

    /// Waits for the reply. Fails only if the process hangs or the run has ended.
    pub(super) fn recv(&mut self) -> Result<Reply> {
        let context = format!("{}: {}", self.name, self.command);
        let line = self.abort.retry(|| match self.worker.recv(Instant::now() + POLL_INTERVAL) {
            Err(RecvError::Timeout) => Err(format!("{context}: still blocked").into()),
            line => Ok(line),
        })?;
        Ok(match line {
            Ok(line) if line == "busy" => Reply::Busy,
            Ok(line) => match line.strip_prefix("ok ") {
                Some(value) => Reply::Done(value.into()),
                None => Reply::Failed(format!("{context}: {line}")),
            },
            Err(error) => Reply::Failed(format!("{context}: {error}")),
        })
    }

    pub(super) fn call(&mut self, command: &str) -> Result<Reply> {
        self.send(command);
        self.recv()
    }

    /// Repeats a command while it is busy, and returns its value. It must not fail.
    pub(super) fn run(&mut self, command: &str) -> Result<String> {
        self.abort.clone().retry(|| match self.call(command) {
            Ok(Reply::Busy) => Err(format!("{}: {command}: still busy", self.name).into()),
            Ok(Reply::Done(value)) => Ok(Ok(value)),
            Ok(Reply::Failed(error)) => Ok(Err(error.into())),
            Err(error) => Ok(Err(error)),
        })?
    }
}
