//! What `--hosts` needs to know about Java: each host needs a JDK of the same feature release as rank 0.

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
use std::sync::Arc;

use scifs_command::{CliError, print};
use scifs_jobs::hosts::{self, Needs, Ranks};
use scifs_jobs::with_cluster::Detach;

use crate::argument_files::count_options;
use crate::jdk::Jdk;
use crate::memory::HeapRequest;
use crate::{Args, argument_files, arguments, find_jar, find_library};

#[derive(Debug, clap::Args)]
pub struct SearchArgs {
    /// The version of the JDK of rank 0
    wanted: String,
    /// The path of that JDK
    home: PathBuf,
}

/// Returns the arguments of `scifs` with which a host looks for a JDK that matches this one's.
pub fn jdk_search() -> Result<Vec<OsString>, CliError> {
    let jdk = Jdk::find()?;
    find_jar()?;
    find_library()?;
    Ok(vec!["find-jdk".into(), jdk.version.into(), jdk.home.into()])
}

/// Runs that command.
pub fn find_jdk(args: &SearchArgs) -> Result<(), CliError> {
    print(&format!("JAVA_HOME={}", Jdk::find_like(&args.wanted, &args.home)?.home.display()));
    Ok(())
}

pub(crate) fn run(args: &Args, detach: Detach) -> Result<(), CliError> {
    let expanded = argument_files::expand(&args.arguments)?;
    let files = expanded[..count_options(&expanded)].iter().filter_map(|option| agent_of(option)).collect();
    let needs = Needs {
        program: None,
        files,
        search: Some(jdk_search()?),
        variables: &crate::jdk::OPTION_VARIABLES,
        tenant: Some(Arc::new(HeapRequest::read(&expanded))),
    };
    let line = arguments::separate(std::env::args_os().collect());
    let mut arguments = line[1..line.len() - args.arguments.len()].to_vec();
    arguments.extend(expanded);
    hosts::run(&args.site, Ranks { arguments, is_restartable: args.state.is_some(), needs }, detach)
}

/// Returns the file of an agent. A JVM loads it before it can ask rank 0 for anything.
fn agent_of(option: &OsStr) -> Option<OsString> {
    let (name, value) = option.to_str()?.split_once(':')?;
    value.split('=').next().filter(|_| matches!(name, "-javaagent" | "-agentpath")).map(Into::into)
}

/// Leaves out the options with which a JVM logs to a file, because their paths are meant for the first host.
pub(crate) fn without_log_files(arguments: &[OsString]) -> Vec<OsString> {
    let names_log_file = |option: &OsStr| match option.to_string_lossy().split(':').collect::<Vec<_>>()[..] {
        ["-Xloggc", ..] => true,
        ["-Xlog", _, output, ..] => !matches!(output, "" | "stdout" | "stderr"),
        _ => false,
    };
    let (options, rest) = arguments.split_at(count_options(arguments));
    options.iter().filter(|option| !names_log_file(option)).chain(rest).cloned().collect()
}
