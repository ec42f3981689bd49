//! The real applications that run beside the workload: databases, and users of file locks.

use super::Result;
use super::abort::Abort;
use super::cluster::Paths;
use super::databases::Databases;
use super::exclusion::Exclusion;
use super::network::Host;
use super::postgres::Postgres;

pub(super) struct Applications {
    pub(super) databases: Databases,
    pub(super) postgres: Postgres,
    pub(super) exclusion: Exclusion,
}

impl Applications {
    /// Creates the files through the mount of `host`.
    pub(super) fn create(paths: &Paths, abort: &Abort, host: Host) -> Result<Self> {
        Ok(Self {
            databases: Databases::create(paths, abort, host)?,
            postgres: Postgres::create(paths, abort, host)?,
            exclusion: Exclusion::new(paths, abort),
        })
    }

    /// Starts the processes that the members lack, and moves PostgreSQL to `server`. Call it once before each
    /// fault. The writers wait meanwhile, because on saturated CPUs this would take most of the round.
    pub(super) fn start(&mut self, members: &[Host], server: Host) -> Result {
        self.databases.set_suspended(true);
        for host in members {
            self.databases.start(*host)?;
        }
        self.exclusion.start(members)?;
        self.postgres.move_to(server)?;
        self.databases.set_suspended(false);
        Ok(())
    }

    /// Checks PostgreSQL while the other databases are suspended. Saturated CPUs would make its crash
    /// recovery take minutes.
    pub(super) fn verify_postgres(&mut self, host: Host) -> Result {
        self.databases.set_suspended(true);
        self.postgres.verify(host)?;
        self.databases.set_suspended(false);
        Ok(())
    }

    /// Ends the processes on a host, if it has any. Its daemon must be running or dead.
    pub(super) fn stop(&mut self, host: Host) -> Result {
        self.postgres.stop(host)?;
        self.databases.stop(host)?;
        self.exclusion.stop(host)
    }

    /// Checks the results of a fault once all nodes serve again. New processes on `host` read the databases.
    pub(super) fn verify(&mut self, host: Host) -> Result {
        self.exclusion.verify()?;
        self.databases.verify(host)
    }
}
