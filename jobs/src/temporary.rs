//! The temporary clusters of `--nodes`, whose nodes all run on this machine.

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use scifs_command::{CliError, nodes};
use scifs_control::exit::Exit;
use scifs_control::options::Options;
use scifs_control::sockets::is_private_dir;
use serde::{Deserialize, Serialize};

use crate::error::IoContext;
use crate::watch::Label;

/// Starts and stops the clusters of `--nodes`.
pub trait TemporaryClusters: Sync {
    /// Starts a cluster on this machine, with its mountpoints in `dir`, and returns them.
    fn start(&self, dir: &Path, nodes: usize, options: Vec<String>) -> Result<Vec<PathBuf>, CliError>;
    /// Kills the nodes in `dir` and removes their files.
    fn stop(&self, dir: &Path) -> Result<(), CliError>;
}

/// Describes a cluster, so that one process can start it and another can remove it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TemporaryCluster {
    dir: PathBuf,
    nodes: u32,
    options: Vec<String>,
    label: Label,
}

impl TemporaryCluster {
    /// Plans a cluster in the directory `scifs-NAME` of `TMPDIR`.
    pub(crate) fn new(name: &str, nodes: u32, options: &[String]) -> Result<Self, CliError> {
        Options::load(options, None)?;
        crate::hosts::check_fuse().map_err(|message| CliError::Reported { message, exit: Exit::System })?;
        let dir = std::env::temp_dir().join(format!("scifs-{name}"));
        let label = Label { is_on_one_machine: true, ..Label::of_this_command() };
        Ok(Self { dir, nodes, options: with_default_size(options, nodes), label })
    }

    pub(crate) fn nodes(&self) -> u32 {
        self.nodes
    }

    /// Starts the nodes, and returns their mountpoints.
    pub(crate) fn start(&self, clusters: &dyn TemporaryClusters) -> Result<Vec<PathBuf>, CliError> {
        fs::DirBuilder::new().mode(0o700).create(&self.dir).context("create", &self.dir)?;
        clusters.start(&self.dir, self.nodes as usize, self.options.clone())
    }

    /// Lets the user watch a rank, which is the process `pid`. `path` is on the mount of its node.
    pub(crate) fn publish(&self, path: &Path, rank: u32, pid: u32) {
        // The job itself reports a node that has failed.
        if let Ok(mounted) = nodes::of_path(path) {
            self.label.publish(&self.dir, mounted.node.socket(), rank, pid);
        }
    }

    /// Kills the nodes and removes the directory, if it exists.
    pub(crate) fn remove(&self, clusters: &dyn TemporaryClusters) -> Result<(), CliError> {
        // Two processes try this. Once the first has succeeded, another user can take the name, and fill the
        // directory with links to a cluster that must not be stopped.
        if !is_private_dir(&self.dir) {
            return Ok(());
        }
        if fs::remove_dir(&self.dir).is_err_and(|error| error.kind() == io::ErrorKind::DirectoryNotEmpty) {
            clusters.stop(&self.dir)?;
            fs::remove_dir(&self.dir).context("remove", &self.dir)?;
        }
        Ok(())
    }
}

/// Lets the nodes share half of the machine's memory, unless the lists of options say otherwise.
pub(crate) fn with_default_size(options: &[String], nodes: u32) -> Vec<String> {
    [&[format!("memory={:.3}%", 50.0 / f64::from(nodes))], options].concat()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    struct Untouchable;

    impl TemporaryClusters for Untouchable {
        fn start(&self, _: &Path, _: usize, _: Vec<String>) -> Result<Vec<PathBuf>, CliError> {
            unreachable!("the test starts no cluster")
        }

        fn stop(&self, dir: &Path) -> Result<(), CliError> {
            panic!("the nodes in {} were stopped", dir.display())
        }
    }

    #[test]
    fn a_directory_that_another_user_could_have_filled_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("planted"), "").unwrap();
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o777)).unwrap();
        let label = Label::of_this_command();
        let cluster = TemporaryCluster { dir: dir.path().into(), nodes: 1, options: Vec::new(), label };
        cluster.remove(&Untouchable).unwrap();
    }
}
