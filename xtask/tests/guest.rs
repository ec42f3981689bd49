//! End-to-end tests of `cargo xtask guest`. Those that boot a guest are ignored by plain `cargo test`; run
//! them with `cargo xtask test --full guest`.

use std::fs;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::thread;
use std::time::{Duration, Instant};

const XTASK: &str = env!("CARGO_BIN_EXE_xtask");
/// A generous limit for operations that normally take seconds.
const TIMEOUT: Duration = Duration::from_secs(180);
/// Omits soft-RoCE, whose setup takes about as long as the boot.
const NO_WIRE: &str = "--wire=none";

fn guest(options: &[&str], script: &str) -> Command {
    let mut command = Command::new(XTASK);
    command.arg("guest").args(options).args(["--", "sh", "-c", script]);
    command.stdin(Stdio::null());
    command
}

fn run(options: &[&str], script: &str) -> (Option<i32>, String, String) {
    let Output { status, stdout, stderr } = guest(options, script).output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    (status.code(), text(stdout), text(stderr))
}

/// Creates a temporary directory whose name needs both shell quoting and QEMU escaping.
fn scratch_dir() -> tempfile::TempDir {
    tempfile::TempDir::with_prefix_in("it's a directory, ", env!("CARGO_TARGET_TMPDIR")).unwrap()
}

#[test]
#[ignore = "boots a virtual machine"]
fn output_files_and_exit_code_reach_the_host() {
    let scratch = scratch_dir();
    let script = r#"echo "to out: $SCIFS_WORD in $PWD"; echo to err >&2; printf 'no newline' >/dev/stdout
        echo kept >"$SCIFS_GUEST_OUT/kept"; echo lost >/etc/scifs-guest-test; exit 7"#;
    let out = scratch.path().to_str().unwrap();
    let output = guest(&["--out", out], script)
        .env("SCIFS_WORD", "it's")
        .current_dir(scratch.path())
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(7), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(String::from_utf8_lossy(&output.stdout), format!("to out: it's in {out}\nno newline"));
    assert!(String::from_utf8_lossy(&output.stderr).ends_with("to err\n"));
    assert_eq!(fs::read_to_string(scratch.path().join("kept")).unwrap(), "kept\n");
    assert!(!Path::new("/etc/scifs-guest-test").exists(), "a write went past the overlay to the host");
}

#[test]
#[ignore = "boots a virtual machine"]
fn a_violation_that_a_node_reports_fails_the_run() {
    let script = r#"setpriv --reuid=65534 sh -c 'echo broken >>"$SCIFS_VIOLATION_LOG"'"#;
    let output = guest(&[NO_WIRE], script).env("SCIFS_VIOLATION_LOG", "/tmp/on-the-host").output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(output.stderr.ends_with(b"broken\n"), "{output:?}");
}

#[test]
#[ignore = "boots a virtual machine"]
fn large_output_is_forwarded_completely() {
    let (code, out, err) = run(&[NO_WIRE], "seq 1 200000; seq 1 50000 >&2");
    assert_eq!(code, Some(0));
    assert_eq!((out.lines().count(), out.lines().last()), (200_000, Some("200000")));
    assert_eq!(err.lines().last(), Some("50000"));
}

#[test]
#[ignore = "boots a virtual machine"]
fn the_kernel_boots_with_one_cpu_and_the_command_gets_all() {
    let script = "nproc; /run/scifs/busybox dmesg | grep -o 'Brought up.*'";
    let (code, out, err) = run(&[NO_WIRE, "--cpus=2"], script);
    assert_eq!(code, Some(0), "{err}");
    assert_eq!(out, "2\nBrought up 1 node, 1 CPU\n");
}

#[test]
#[ignore = "boots a virtual machine"]
fn a_missing_command_exits_with_127() {
    let output =
        Command::new(XTASK).args(["guest", NO_WIRE, "--", "scifs-no-such-command"]).output().unwrap();
    assert_eq!(output.status.code(), Some(127));
    assert!(String::from_utf8_lossy(&output.stderr).contains("scifs-no-such-command"));
}

#[test]
#[ignore = "boots a virtual machine"]
fn a_timeout_stops_the_guest_and_is_reported() {
    let (code, _, err) = run(&[NO_WIRE, "--timeout", "20"], "sleep 1000");
    assert_eq!(code, Some(124), "{err}");
    // A slow machine may still be booting by then.
    assert!(err.contains("stopped after 20 s (--timeout) while guest 0 was"), "{err}");
}

#[test]
#[ignore = "boots a virtual machine"]
fn a_guest_that_dies_is_reported_with_its_console() {
    let (code, _, err) = run(&[NO_WIRE], "echo c >/proc/sysrq-trigger");
    assert_eq!(code, Some(125), "{err}");
    assert!(err.contains("the machine stopped") && err.contains("Kernel panic"), "{err}");
    assert!(!err.contains("once more"), "a command must never run twice: {err}");
}

#[test]
#[ignore = "boots a virtual machine"]
fn an_oom_kill_is_reported() {
    let script = "echo 1 >/proc/sys/vm/overcommit_memory; exec dd if=/dev/zero of=/dev/null bs=400M count=1";
    let (code, _, err) = run(&[NO_WIRE, "--memory", "256"], script);
    assert_eq!(code, Some(137), "{err}");
    assert!(err.contains("Out of memory: Killed process"), "{err}");
}

#[test]
#[ignore = "boots a virtual machine"]
fn qemu_dies_with_xtask() {
    let scratch = scratch_dir();
    let started = scratch.path().join("started");
    let out = scratch.path().to_str().unwrap();
    let mut xtask =
        guest(&[NO_WIRE, "--out", out], "touch \"$SCIFS_GUEST_OUT/started\"; sleep 1000").spawn().unwrap();
    let running = eventually(|| started.exists());
    let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", xtask.id())).unwrap_or_default();
    xtask.kill().unwrap();
    xtask.wait().unwrap();
    assert!(running, "the guest never ran the command");
    let qemu = children.trim();
    assert!(qemu.parse::<u32>().is_ok(), "xtask should have one child, has '{qemu}'");
    assert!(eventually(|| !is_running(qemu)), "QEMU {qemu} outlived xtask");
}

#[test]
#[ignore = "boots two virtual machines"]
fn two_guests_communicate_over_verbs() {
    let script = r#"
        if [ $SCIFS_GUEST_NODE = 0 ]; then exec timeout 120 ibv_rc_pingpong -e -g 1 -n 100; fi
        for try in $(seq 100); do
            timeout 120 ibv_rc_pingpong -e -g 1 -n 100 "$SCIFS_GUEST_PEER_IP" 2>/dev/null && exit
            sleep 0.2
        done
        exit 1"#;
    let (code, out, err) = run(&["--nodes", "2"], script);
    assert_eq!(code, Some(0), "{out}{err}");
    for prefix in ["0| ", "1| "] {
        let completed = |line: &&str| line.starts_with(prefix) && line.contains("100 iters");
        assert!(out.lines().any(|line| completed(&line)), "{out}{err}");
    }
}

#[test]
#[ignore = "boots two virtual machines"]
fn two_guests_return_the_first_nonzero_exit_code() {
    let (code, out, _) = run(&["--nodes", "2"], "echo $SCIFS_GUEST_IP; exit $((SCIFS_GUEST_NODE * 5))");
    assert_eq!(code, Some(5));
    let mut lines: Vec<_> = out.lines().collect();
    lines.sort_unstable();
    assert_eq!(lines, ["0| 10.5.0.1", "1| 10.5.0.2"]);
}

#[test]
#[ignore = "boots a virtual machine"]
fn verbs_survive_packet_loss() {
    let script = r#"
        for wire in $SCIFS_GUEST_WIRES; do tc qdisc add dev $wire root netem loss 5% || exit 2; done
        timeout 60 ibv_rc_pingpong -e -d rxe0 -g 1 -n 200 &
        while ! ss -ltn | grep -q :18515; do sleep 0.1; done
        timeout 60 ibv_rc_pingpong -e -d rxe1 -g 1 -n 200 "$SCIFS_GUEST_IP"
        one=$?
         # The side that finishes first stops sending acks, so the other side may time out.
        wait $! || [ $one = 0 ] || exit 1
        tc -s qdisc show"#;
    let (code, out, err) = run(&["--wire", "veth"], script);
    assert_eq!(code, Some(0), "{out}{err}");
    let dropped = |line: &str| line.contains("dropped") && !line.contains("dropped 0,");
    assert!(out.lines().any(dropped), "netem dropped no packet: {out}");
}

#[test]
fn conflicting_options_are_rejected_before_boot() {
    let (code, _, err) = run(&["--nodes", "2", "--wire", "veth"], "true");
    assert_eq!(code, Some(125));
    assert!(err.contains("leave out --wire"), "{err}");
}

fn eventually(holds: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + TIMEOUT;
    while !holds() {
        if Instant::now() > deadline {
            return false;
        }
        thread::sleep(Duration::from_millis(50));
    }
    true
}

/// Checks that a process exists and is not a zombie, which a container's init may never reap.
fn is_running(pid: &str) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit(") ").next().is_some_and(|rest| !rest.is_empty() && !rest.starts_with('Z'))
}
