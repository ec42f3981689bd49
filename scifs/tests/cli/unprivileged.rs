//! Tests of `--user-mode-only`. They require root, and a host on which other users have no full userfaultfd.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;

use rustix::process::Signal;

use super::programs::{Driver, Linkage, PROT_READ_WRITE, Pair, assert_shared, command, compile, install};
use super::support::{Sandbox, signal, wait_for};

const AS_NOBODY: &str = "setpriv --reuid=65534 --regid=65534 --clear-groups";
const EFAULT: &str = "error 14 Bad address";
const KILLED_BY_SIGBUS: &str = "child exited 7";

/// Mounts two nodes as root, with a file that `nobody` may map on the fast path of the first.
fn root_daemons(test: &str) -> Pair {
    let sysctl = std::fs::read_to_string("/proc/sys/vm/unprivileged_userfaultfd").unwrap();
    let is_open = std::fs::metadata("/dev/userfaultfd").is_ok_and(|it| it.permissions().mode() & 0o6 != 0);
    assert!(sysctl == "0\n" && !is_open, "requires vm.unprivileged_userfaultfd=0 and /dev/userfaultfd 0600");
    let sandbox = Sandbox::new(test);
    let ant = sandbox.mount("ant", "allow_other,fast_path_users=nobody");
    let bee = sandbox.mount("bee", &format!("join={}", sandbox.address("ant")));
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
    let (here, near, there) = (user.mmap_fast(&local), neighbor.mmap_fast(&local), other.mmap_fast(&remote));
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
