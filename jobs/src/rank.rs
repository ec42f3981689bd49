//! Determines the job's name, the rank and the size from options and from the environment of a job launcher.

use std::process::Command;
use std::time::Duration;

use procfs::process::Process;
use scifs_client::JOB_NAME_VARIABLE;
use scifs_command::CommandError;
use scifs_control::exit::Exit;

use crate::rendezvous::Place;

pub(crate) const RANK_VARIABLE: &str = "SCIFS_RANK";
pub(crate) const SIZE_VARIABLE: &str = "SCIFS_SIZE";
/// Describes the job launcher, if any, under which `scifs` has set those two. They apply until a command
/// starts another launcher, as in `scifs with-cluster -- mpirun scifs java`.
const OUTER_VARIABLE: &str = "SCIFS_OUTER_LAUNCHER";

/// The variables that hold the rank and the size. MPI precedes Slurm, because the children of mpirun inherit
/// the variables of the Slurm step that runs its daemons.
const VARIABLES: [(&str, Option<&str>); 5] = [
    ("OMPI_COMM_WORLD_RANK", Some("OMPI_COMM_WORLD_SIZE")),
    ("PMI_RANK", Some("PMI_SIZE")),
    ("SLURM_PROCID", Some("SLURM_STEP_NUM_TASKS")),
    ("PMIX_RANK", None),
    ("JOB_COMPLETION_INDEX", None),
];

/// Leaves room for a prefix in a file name.
const NAME_BYTES_MAX: usize = 200;
const RANKS_SHOWN_MAX: usize = 8;

#[derive(Debug, thiserror::Error)]
pub(crate) enum RankError {
    #[error("cannot tell the {what} from the environment; pass {option}")]
    Incomplete { what: &'static str, option: &'static str },
    #[error("{variable}={value} is not a number; pass --rank and --size")]
    Variable { variable: &'static str, value: String },
    #[error("rank {rank} is out of range for a job of size {size}; ranks count from 0")]
    Rank { rank: u32, size: u32 },
    #[error("invalid job name {0:?}; use 1 to 200 bytes and no slash")]
    JobName(String),
}

impl CommandError for RankError {
    fn exit(&self) -> Exit {
        Exit::Usage
    }
}

#[derive(Debug, Default)]
pub(crate) struct Partial {
    pub(crate) job: Option<String>,
    pub(crate) rank: Option<u32>,
    pub(crate) size: Option<u32>,
}

impl Partial {
    /// Takes the missing values from the environment.
    pub(crate) fn or_environment(self) -> Result<Self, RankError> {
        self.or_variables(|name| std::env::var(name).ok())
    }

    fn or_variables(self, get: impl Fn(&str) -> Option<String>) -> Result<Self, RankError> {
        if get(OUTER_VARIABLE).is_some_and(|outer| outer == describe_launcher(&get)) {
            self.or_first_of(&[(RANK_VARIABLE, Some(SIZE_VARIABLE))], get)
        } else {
            self.or_first_of(&VARIABLES, get)
        }
    }

    /// Takes the missing values from the first launcher whose variables are set.
    fn or_first_of(
        mut self,
        launchers: &[(&'static str, Option<&'static str>)],
        get: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, RankError> {
        // A batch script has SLURM_PROCID too, but is not one of several tasks.
        let is_set = |(rank, size): &(&str, Option<&str>)| {
            get(rank).is_some() && (*rank != "SLURM_PROCID" || size.and_then(&get).is_some())
        };
        let Some((rank, size)) = launchers.iter().copied().find(is_set) else { return Ok(self) };
        let number = |given: Option<u32>, variable: Option<&'static str>| match (given, variable) {
            (None, Some(variable)) if let Some(value) = get(variable) => {
                value.parse().map(Some).map_err(|_| RankError::Variable { variable, value })
            }
            _ => Ok(given),
        };
        (self.rank, self.size) = (number(self.rank, Some(rank))?, number(self.size, size)?);
        let slurm_step = || Some(format!("slurm-{}.{}", get("SLURM_JOB_ID")?, get("SLURM_STEP_ID")?));
        let derived = || match rank {
            // A lone command, such as a shell, may run several jobs at once, which need different names.
            RANK_VARIABLE if get(SIZE_VARIABLE).as_deref() == Some("1") => None,
            RANK_VARIABLE => get(JOB_NAME_VARIABLE),
            "PMI_RANK" => hydra_job().or_else(slurm_step),
            "SLURM_PROCID" => slurm_step(),
            // The host name of a pod is JOB-INDEX.
            "JOB_COMPLETION_INDEX" => {
                Some(get("HOSTNAME")?.strip_suffix(&format!("-{}", get(rank)?))?.into())
            }
            _ => get("PMIX_NAMESPACE").or_else(|| get("OMPI_MCA_ess_base_jobid")),
        };
        self.job = self.job.or_else(|| Some(derived()?.replace('/', "_")));
        Ok(self)
    }

    /// Checks that nothing is missing. A job of one rank is named `unique` by default.
    pub(crate) fn complete(self, unique: &str, timeout: Duration) -> Result<Place, RankError> {
        let missing = |what, option| Err(RankError::Incomplete { what, option });
        let (rank, size) = match (self.rank, self.size) {
            (Some(rank), Some(size)) if rank < size => (rank, size),
            (Some(rank), Some(size)) => return Err(RankError::Rank { rank, size }),
            (None, None | Some(1)) => (0, 1),
            (None, Some(_)) => return missing("rank", "--rank R"),
            (Some(_), None) => return missing("number of ranks", "--size N"),
        };
        match self.job {
            Some(name) if name.contains('/') || !(1..=NAME_BYTES_MAX).contains(&name.len()) => {
                Err(RankError::JobName(name))
            }
            Some(name) => Ok(Place { name, rank, size, timeout }),
            None if size == 1 => Ok(Place { name: unique.into(), rank, size, timeout }),
            None => missing("job's name", "the same --job NAME to all ranks"),
        }
    }
}

/// Tells a command its place in a job, which a `scifs` in that command then takes as its own.
pub(crate) fn export(command: &mut Command, job: &str, rank: u32, size: u32) {
    command
        .env(JOB_NAME_VARIABLE, job)
        .env(RANK_VARIABLE, rank.to_string())
        .env(SIZE_VARIABLE, size.to_string())
        .env(OUTER_VARIABLE, describe_launcher(|name| std::env::var(name).ok()));
}

/// Returns the value for [`OUTER_VARIABLE`]. It has no rank, because `scifs run` can move ranks.
fn describe_launcher(get: impl Fn(&str) -> Option<String>) -> String {
    // Kubernetes is never started by a command, and the name of its job depends on the rank.
    let get = |name: &str| if name == "JOB_COMPLETION_INDEX" { None } else { get(name) };
    let Partial { job, size, .. } = Partial::default().or_first_of(&VARIABLES, get).unwrap_or_default();
    format!("{}/{}", job.unwrap_or_default(), size.unwrap_or_default())
}

/// Returns the variables of this process in which a job launcher has put its rank.
pub(crate) fn inherited_variables() -> impl Iterator<Item = &'static str> {
    VARIABLES.into_iter().map(|(rank, _)| rank).filter(|rank| std::env::var_os(rank).is_some())
}

/// Lists ranks for a message, as in "ranks 1, 4".
pub(crate) fn describe_ranks(ranks: impl Iterator<Item = u32>) -> String {
    let mut ranks: Vec<_> = ranks.take(RANKS_SHOWN_MAX + 1).map(|rank| rank.to_string()).collect();
    if let Some(excess) = ranks.get_mut(RANKS_SHOWN_MAX) {
        *excess = "...".into();
    }
    format!("{} {}", if ranks.len() == 1 { "rank" } else { "ranks" }, ranks.join(", "))
}

/// Identifies a job of MPICH's mpirun by the address on which it listens. No variable names the job, but the
/// address is an argument of the proxy that started this process.
fn hydra_job() -> Option<String> {
    let parent_of = |process: &Process| Process::new(process.stat().ok()?.ppid).ok();
    std::iter::successors(parent_of(&Process::myself().ok()?), parent_of).find_map(|process| {
        let mut words = process.cmdline().ok()?.into_iter();
        words.next().filter(|program| program.ends_with("hydra_pmi_proxy"))?;
        Some(format!("hydra-{}", words.skip_while(|word| *word != "--control-port").nth(1)?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(size: Option<u32>, environment: &str) -> String {
        let get = |name: &str| {
            environment.split(' ').find_map(|it| Some(it.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
        };
        let given = Partial { size, ..Partial::default() };
        match given.or_variables(get).and_then(|it| it.complete("new", Duration::ZERO)) {
            Ok(Place { name, rank, size, .. }) => format!("{name} {rank}/{size}"),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn the_innermost_launcher_decides() {
        let step = "SLURM_PROCID=2 SLURM_STEP_NUM_TASKS=3 SLURM_JOB_ID=70 SLURM_STEP_ID=1";
        let own = "SCIFS_JOB=j SCIFS_RANK=1 SCIFS_SIZE=2 SCIFS_OUTER_LAUNCHER=";
        assert_eq!(resolve(None, &format!("{own}/0")), "j 1/2");
        assert_eq!(resolve(None, &format!("{own}slurm-70.1/3 {step}")), "j 1/2");
        assert_eq!(resolve(None, &format!("{own}/0 {step}")), "slurm-70.1 2/3");
        assert_eq!(resolve(None, &format!("SCIFS_RANK=0 SCIFS_SIZE=1 {own}/0")), "new 0/1");
    }

    #[test]
    fn reads_the_environment_of_each_launcher() {
        let step = "SLURM_PROCID=2 SLURM_STEP_NUM_TASKS=3 SLURM_JOB_ID=70 SLURM_STEP_ID=1";
        let open_mpi = format!("OMPI_COMM_WORLD_RANK=5 OMPI_COMM_WORLD_SIZE=8 PMIX_NAMESPACE=a/b {step}");
        assert_eq!(resolve(None, step), "slurm-70.1 2/3");
        assert_eq!(resolve(None, &open_mpi), "a_b 5/8");
        assert_eq!(resolve(None, &format!("PMI_RANK=1 PMI_SIZE=3 {step}")), "slurm-70.1 1/3");
        assert_eq!(resolve(Some(4), "JOB_COMPLETION_INDEX=3 HOSTNAME=render-3"), "render 3/4");
        assert_eq!(resolve(None, "SLURM_PROCID=0 SLURM_NTASKS=4 SLURM_JOB_ID=70"), "new 0/1");
        assert_eq!(resolve(None, ""), "new 0/1");
    }

    #[test]
    fn names_the_missing_or_invalid_value() {
        for (size, environment, expected) in [
            (None, "JOB_COMPLETION_INDEX=0", "--size"),
            (Some(2), "", "--rank"),
            (Some(2), "PMIX_RANK=1", "--job"),
            (Some(2), "PMIX_RANK=2", "out of range"),
            (None, "PMI_RANK=x", "PMI_RANK=x"),
        ] {
            assert!(resolve(size, environment).contains(expected), "{environment}");
        }
    }
}
