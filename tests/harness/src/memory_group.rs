//! Limits the memory of processes with a control group of version 1 or 2, to stand in for a small machine.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::{Error, or_panic};

/// Waits for the end of its standard input, and then empties and removes the group. The kernel refuses the
/// removal until the last process has exited. One that hangs in a FUSE request may never do so.
const JANITOR: &str = r#"
cat
for attempt in $(seq 600); do
    rmdir "$1" && exit
    kill -KILL $(cat "$1/cgroup.procs")
    sleep 0.05
done
"#;

/// The files of one version of the memory controller.
#[derive(Debug)]
struct Controller {
    limit: &'static str,
    /// The file and the value that keep the kernel from swapping.
    no_swap: (&'static str, &'static str),
    peak: &'static str,
    events: &'static str,
}

const VERSION_1: Controller = Controller {
    limit: "memory.limit_in_bytes",
    no_swap: ("memory.swappiness", "0"),
    peak: "memory.max_usage_in_bytes",
    events: "memory.oom_control",
};
const VERSION_2: Controller = Controller {
    limit: "memory.max",
    no_swap: ("memory.swap.max", "0"),
    peak: "memory.peak",
    events: "memory.events",
};

/// A control group with a memory limit and no swap. When it is dropped or its owner is killed, its processes
/// are killed and it is removed. It needs root.
#[derive(Debug)]
pub struct MemoryGroup {
    directory: PathBuf,
    controller: &'static Controller,
    janitor: Child,
}

impl MemoryGroup {
    #[track_caller]
    pub fn new(limit_bytes: u64) -> Self {
        or_panic(Self::create(limit_bytes))
    }

    pub fn create(limit_bytes: u64) -> Result<Self, Error> {
        let create = || -> std::io::Result<Self> {
            let (parent, controller) = parent()?;
            let directory = tempfile::TempDir::with_prefix_in("scifs-memory-", parent)?.keep();
            let mut shell = Command::new("sh");
            shell.args(["-c", JANITOR, "janitor"]).arg(&directory).current_dir("/");
            shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
            // Its own process group shields it from Ctrl-C, and from a runner that kills the test's group.
            let group = Self { directory, controller, janitor: shell.process_group(0).spawn()? };
            fs::write(group.directory.join(controller.limit), limit_bytes.to_string())?;
            // The file is missing if the kernel cannot swap.
            let (swap, none) = controller.no_swap;
            let _ = fs::write(group.directory.join(swap), none);
            Ok(group)
        };
        create().map_err(Error::io("create a memory cgroup, which needs root and the memory controller"))
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns a command that joins the group and then executes its arguments in the same process, as
    /// [`crate::Daemon::mount`] takes it.
    pub fn wrapper(&self) -> Vec<String> {
        let processes = self.directory.join("cgroup.procs").display().to_string();
        vec!["sh".into(), "-c".into(), r#"echo $$ >"$0" && exec "$@""#.into(), processes]
    }

    /// Returns a command that runs `command` in the group, with its arguments, variables and directory. Its
    /// standard streams are not copied.
    pub fn confine(&self, command: &Command) -> Command {
        let wrapper = self.wrapper();
        let mut confined = Command::new(&wrapper[0]);
        confined.args(&wrapper[1..]).arg(command.get_program()).args(command.get_args());
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => confined.env(name, value),
                None => confined.env_remove(name),
            };
        }
        if let Some(directory) = command.get_current_dir() {
            confined.current_dir(directory);
        }
        confined
    }

    /// Moves a process and its future children into the group. The memory that it already has is not counted.
    #[track_caller]
    pub fn add(&self, pid: u32) {
        let result = fs::write(self.directory.join("cgroup.procs"), pid.to_string());
        or_panic(result.map_err(Error::io(format!("move process {pid} into a cgroup"))));
    }

    /// Returns the highest use so far, which includes the page cache.
    #[track_caller]
    pub fn peak_bytes(&self) -> u64 {
        self.read(self.controller.peak).trim().parse().expect("the peak is a number")
    }

    /// Counts the processes of the group that the kernel has killed for lack of memory.
    #[track_caller]
    pub fn oom_kills(&self) -> u64 {
        let events = self.read(self.controller.events);
        let count = events.lines().find_map(|line| line.strip_prefix("oom_kill "));
        count.and_then(|count| count.parse().ok()).expect("the kernel counts OOM kills")
    }

    #[track_caller]
    fn read(&self, name: &str) -> String {
        or_panic(fs::read_to_string(self.directory.join(name)).map_err(Error::io(format!("read {name}"))))
    }
}

impl Drop for MemoryGroup {
    fn drop(&mut self) {
        // This closes the janitor's standard input first.
        let _ = self.janitor.wait();
    }
}

/// Chooses the directory in which to create groups. In version 2, a group with processes cannot limit the
/// memory of its children, so this process's own group will not do.
fn parent() -> std::io::Result<(PathBuf, &'static Controller)> {
    let root = Path::new("/sys/fs/cgroup");
    if root.join("cgroup.controllers").exists() {
        fs::write(root.join("cgroup.subtree_control"), "+memory")?;
        return Ok((root.into(), &VERSION_2));
    }
    let membership = fs::read_to_string("/proc/self/cgroup")?;
    let own = membership.lines().find_map(|line| Some(line.split_once(":memory:/")?.1)).unwrap_or_default();
    let (top, own) = (root.join("memory"), root.join("memory").join(own));
    // A container may see its own group at the top.
    Ok((if own.exists() { own } else { top }, &VERSION_1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_beyond_the_limit_is_killed_and_counted() {
        let group = MemoryGroup::new(32 << 20);
        let mut command = Command::new("dd");
        command.args(["if=/dev/zero", "of=/dev/null", "bs=64M", "count=1"]);
        assert!(!group.confine(&command).status().unwrap().success());
        assert_eq!(group.oom_kills(), 1);
        assert!(group.peak_bytes() > 16 << 20);
    }

    #[test]
    fn dropping_the_group_kills_its_processes_and_removes_it() {
        let group = MemoryGroup::new(32 << 20);
        let directory = group.directory().to_owned();
        let mut sleeper = Command::new("sleep").arg("1000").spawn().unwrap();
        group.add(sleeper.id());
        drop(group);
        assert!(!sleeper.wait().unwrap().success());
        assert!(!directory.exists());
    }
}
