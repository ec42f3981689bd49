//! Runs one PostgreSQL server, which moves to another node before each fault. `postgres.py` has its load and
//! its checks.

use super::Result;
use super::abort::Abort;
use super::cluster::Paths;
use super::network::Host;
use super::program::{Program, Role};

pub(super) struct Postgres {
    paths: Paths,
    abort: Abort,
    server: Option<Server>,
    commits: u64,
}

struct Server {
    host: Host,
    supervisor: Program,
}

impl Postgres {
    pub(super) fn create(paths: &Paths, abort: &Abort, host: Host) -> Result<Self> {
        Program::spawn(paths, abort, host, Role::Postgres)?.run("create")?;
        Ok(Self { paths: paths.clone(), abort: abort.clone(), server: None, commits: 0 })
    }

    /// Kills the server and starts it on a host, where crash recovery must find all commits.
    pub(super) fn move_to(&mut self, host: Host) -> Result {
        if let Some(server) = &self.server {
            self.stop(server.host)?;
        }
        let mut supervisor = Program::spawn(&self.paths, &self.abort, host, Role::Postgres)?;
        supervisor.run("start")?;
        self.server = Some(Server { host, supervisor });
        Ok(())
    }

    /// Kills the server if it runs on a host, and waits until its processes have exited.
    pub(super) fn stop(&mut self, host: Host) -> Result {
        if let Some(mut server) = self.server.take_if(|server| server.host == host) {
            server.supervisor.call("kill")?;
        }
        Ok(())
    }

    /// Checks the server that has lived through the fault, or else a new one on `host`.
    pub(super) fn verify(&mut self, host: Host) -> Result {
        if self.server.is_none() {
            self.move_to(host)?;
        }
        let server = self.server.as_mut().expect("the server has been started");
        self.commits = server.supervisor.run("check")?.parse()?;
        Ok(())
    }

    pub(super) fn commits(&self) -> u64 {
        self.commits
    }
}
