//! Tests of `--user-mode-only`. They require root, and a host on which other users have no full userfaultfd.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use rustix::process::Signal;
use scifs_harness::{Sandbox, assert_success, signal, wait_for};

use super::exec::{CLOSES_EVERYTHING, THREADS};
use super::programs::{Driver, Linkage, PROT_READ_WRITE, Pair, assert_shared, command, compile, install};

pub(super) const AS_NOBODY: &str = "setpriv --reuid=65534 --regid=65534 --clear-groups";
const EFAULT: &str = "error 14 Bad address";
const KILLED_BY_SIGBUS: &str = "child exited 7";

/// Mounts two nodes as root, with a file that `nobody` may map on the fast path of the first.
fn root_daemons(test: &str) -> Pair {
    let sysctl = std::fs::read_to_string("/proc/sys/vm/unprivileged_userfaultfd").unwrap();
    let is_open = std::fs::metadata("/dev/userfaultfd").is_ok_and(|it| it.permissions().mode() & 0o6 != 0);
    assert!(sysctl == "0\n" && !is_open, "requires vm.unprivileged_userfaultfd=0 and /dev/userfaultfd 0600");
    let sandbox = Sandbox::new(test);
    let ant = sandbox.mount("ant", "allow_other,fast_path_users=nobody");
    let bee = sandbox.join("bee", "ant", "");
    let file = format!("{ant}/file");
    sandbox.ok(&["create", &file, "--size", "64K"]);
    std::fs::set_permissions(&file, Permissions::from_mode(0o666)).unwrap();
    Pair { sandbox, ant, bee }
}

/// Returns the command line of a driver under `scifs exec --user-mode-only`.
fn opted_in(sandbox: &Sandbox) -> String {
    format!("{} exec --user-mode-only {}", install(sandbox), compile(sandbox, Linkage::Plain).display())
}

#[test]
fn libscifs_uses_a_user_mode_only_userfaultfd_only_on_request() {
    let pair = root_daemons("user-mode-lib");
    let [local, remote] = pair.files();
    let program = compile(&pair.sandbox, Linkage::Archive).display().to_string();
    let mut other = Driver::start(command(&program));
    let address = other.number(&format!("map {remote} {PROT_READ_WRITE}"));
    for (value, expected) in [("0", "scifs exec --user-mode-only"), ("1", "userfaultfd")] {
        let line = format!("{AS_NOBODY} env SCIFS_USER_MODE_ONLY={value} {program}");
        let mut user = Driver::start(command(&line));
        user.number(&format!("map {local} {PROT_READ_WRITE}"));
        let how = user.call(&format!("how {address}"));
        assert!(how.contains(expected) && how.starts_with("the kernel") == (value == "0"), "{how}");
        assert_shared((&mut user, address), (&mut other, address));
    }
}

#[test]
fn system_calls_on_inaccessible_pages_fail_without_changing_them() {
    let pair = root_daemons("user-mode-efault");
    let ([local, remote], line) = (pair.files(), opted_in(&pair.sandbox));
    let [mut user, mut neighbor, mut other] =
        [AS_NOBODY, "", ""].map(|prefix| Driver::start(command(&format!("{prefix} {line}"))));
    let here = user.mmap_fast(&local);
    let near = neighbor.mmap_fast(&local);
    let there = other.mmap_fast(&remote);
    for _generation in 0..2 {
        // The page is on another node.
        other.call(&format!("store {there} 5"));
        assert_eq!(user.call(&format!("syscall_load {here}")), EFAULT);
        assert_eq!(user.call(&format!("syscall_store {here} 6")), EFAULT);
        // It is on this node, but not mapped in the process. Root still gets a full userfaultfd.
        assert_eq!(neighbor.number(&format!("syscall_load {near}")), 5);
        assert_eq!(user.call(&format!("syscall_store {here} 6")), EFAULT);
        // It is write-protected.
        assert_eq!(user.number(&format!("load {here}")), 5);
        assert_eq!(user.number(&format!("syscall_load {here}")), 5);
        assert_eq!(user.call(&format!("syscall_store {here} 6")), EFAULT);
        assert_eq!(other.number(&format!("load {there}")), 5);
        // It is writable.
        user.call(&format!("store {here} 7"));
        assert_eq!(user.call(&format!("syscall_store {here} 8")), "0");
        assert_eq!(other.number(&format!("load {there}")), 8);
        assert_eq!(user.call("descend"), "0");
    }
    assert_eq!(user.number(&format!("load {here}")), 8);

    signal(pair.sandbox.pid("ant").unwrap(), Signal::KILL);
    let changed = || Some(user.call(&format!("syscall_load {here}"))).filter(|response| response != "8");
    assert_eq!(wait_for("the crash guard", changed), EFAULT);
    assert_eq!(user.call(&format!("load {here}")), KILLED_BY_SIGBUS);
}

/// Two nodes that `nobody` has started with `scifs dev up`, in a mount namespace where it can open /dev/fuse.
struct OwnCluster {
    /// Keeps the namespace alive.
    shell: Driver,
    sandbox: Sandbox,
    driver: String,
    files: [String; 2],
}

impl OwnCluster {
    fn new(test: &str) -> Self {
        let sandbox = Sandbox::new(test);
        let driver = opted_in(&sandbox);
        let dir = sandbox.dir.display();
        let mut shell = command("unshare --mount sh -ec");
        shell.current_dir(&sandbox.dir).env("SCIFS_RUNTIME_DIR", sandbox.runtime()).arg(format!(
            "umount -alc -t fuse.scifs 2>/dev/null || true
            mkdir dev home; mount -t tmpfs none dev; mknod -m 666 dev/fuse c 10 229
            mount --bind dev/fuse /dev/fuse; mount -t tmpfs none home
            head -c 32 /dev/urandom >secret; chmod 600 secret; chown 65534 secret run
            {AS_NOBODY} ./scifs dev up --nodes 2 home/dsm -o memory=64M,secret={dir}/secret >/dev/null
            {AS_NOBODY} truncate -s 64K home/dsm/n1/file
            echo ready; read end"
        ));
        let mut shell = Driver::start(shell);
        assert_eq!(shell.recv(), "ready");
        let files = [1, 2].map(|node| format!("{dir}/home/dsm/n{node}/file"));
        Self { shell, sandbox, driver, files }
    }

    fn command(&self, line: &str) -> Command {
        command(&format!("nsenter --mount --target {} {AS_NOBODY} {line}", self.shell.pid()))
    }

    /// Starts a driver that maps the file on a node.
    fn map(&self, node: usize, prefix: &str) -> (Driver, u64) {
        let mut driver = Driver::start(self.command(&format!("{prefix} {}", self.driver)));
        let address = driver.mmap_fast(&self.files[node]);
        (driver, address)
    }
}

#[test]
fn children_of_an_ordinary_user_get_the_mappings_as_they_were_at_the_fork() {
    let cluster = OwnCluster::new("own-fork");
    let ((mut user, here), (mut other, there)) = (cluster.map(0, ""), cluster.map(1, ""));
    assert_eq!(user.call(&format!("mprotect {} 4096 1", here + 4096)), "0");
    assert_eq!(user.call(&format!("munmap {} 4096", here + 8192)), "0");
    let moved = user.number(&format!("mremap {} 4096 16384 0x10000000", here + 12288));
    assert_eq!(user.call(&format!("unlink {}", cluster.files[0])), "0");
    // Only the mappings keep the file alive, and each parent exits at once.
    for step in ["daemonize", "close_all", "daemonize", "daemonize"] {
        assert_eq!(user.call(step), "0");
        assert_eq!(user.call(&format!("backing {}", here + 4096)), "r--s fast");
        assert_ne!(user.call(&format!("backing {}", here + 8192)), "rw-s fast");
        assert_shared((&mut user, here), (&mut other, there));
        assert_shared((&mut user, moved + 8192), (&mut other, there + 20480));
    }
}

#[test]
fn a_child_that_cannot_attach_never_sees_the_memfd() {
    const MADV_DOFORK: i32 = 11;
    let cluster = OwnCluster::new("own-lost");
    let (mut user, here) = cluster.map(0, "unshare --map-root-user --net");
    let (mut other, there) = cluster.map(1, "");
    assert_shared((&mut user, here), (&mut other, there));
    assert!(user.call(&format!("madvise {here} 4096 {MADV_DOFORK}")).starts_with("error 95 "));
    assert_eq!(user.call(&format!("raw_fork {here}")), "11", "SIGSEGV");
    // From another network namespace, a process without descriptors cannot reach the daemon.
    assert_eq!(user.call("close_all"), "0");
    assert_eq!(user.call("descend"), "0");
    assert_eq!(user.call(&format!("load {here}")), KILLED_BY_SIGBUS);
    other.call(&format!("store {there} 9"));
    assert_eq!(user.number(&format!("load {here}")), 9);
}

#[test]
fn an_ordinary_user_can_close_descriptors_and_fork_from_threads() {
    let cluster = OwnCluster::new("own-python");
    let scifs = cluster.sandbox.path("scifs");
    for script in [CLOSES_EVERYTHING, THREADS] {
        let mut python = cluster.command(&format!("{scifs} exec -v --user-mode-only python3 -c"));
        let output =
            python.arg(script).args(&cluster.files).env("PATH", "/usr/sbin:/usr/bin").output().unwrap();
        assert_success(&output, script);
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(log.contains("by userfaultfd") && !log.contains("since"), "{log}");
    }
}
