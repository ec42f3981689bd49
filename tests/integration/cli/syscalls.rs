//! Checks system calls on remote pages against `docs/reference/libscifs.md`, on the fast and FUSE paths.

use std::collections::BTreeMap;
use std::process::Command;

use scifs_harness::{Sandbox, assert_success, libraries};

use super::programs::compile_program;

/// Known limitations: the case name, its fast-path result and its FUSE-path result.
const EXCEPTIONS: [(&str, &str, &str); 5] = [
    // Kernel futexes are local to a node; `scifs_wait` is the cluster-wide equivalent.
    ("futex across nodes", "not woken", "not woken"),
    // Registration pins the page. After an invalidation, the pinned page no longer belongs to the file.
    ("io_uring registered", "ok", "EFAULT"),
    ("io_uring registered, page revoked", "wrong bytes", "EFAULT"),
    ("MADV_REMOVE", "EOPNOTSUPP", "ok"),
    ("remap_file_pages", "EINVAL", "ok"),
];

fn outcomes(output: &str) -> BTreeMap<&str, &str> {
    output.lines().filter_map(|line| line.split_once(": ")).collect()
}

#[test]
fn system_calls_work_on_shared_memory_or_fail_as_documented_and_never_hang() {
    libraries();
    let sandbox = Sandbox::new("syscalls");
    let ant = sandbox.mount("ant", "");
    let bee = sandbox.join("bee", "ant", "");
    let program = compile_program(&sandbox, "syscalls", "-lpthread");
    for file in ["preloaded", "intercepted", "slow"] {
        let via_fuse = file == "slow";
        sandbox.ok(&["create", &format!("{ant}/{file}"), "--size", "1M"]);
        let mut command = match file {
            "preloaded" => sandbox.command(&["exec", &program]),
            "intercepted" => sandbox.command(&["exec", "--intercept", "env", "-u", "LD_PRELOAD", &program]),
            _ => Command::new(&program),
        };
        command.args([format!("{ant}/{file}"), format!("{bee}/{file}"), sandbox.path("plain")]);
        let output = assert_success(&command.output().unwrap(), file);
        let outcomes = outcomes(&output);
        assert!(outcomes.len() > 30, "{output}");
        for (call, outcome) in outcomes {
            let exception = EXCEPTIONS.iter().find(|(name, ..)| *name == call);
            let expected = match exception {
                None => "ok",
                Some((_, _, kernel)) if via_fuse => kernel,
                Some((_, userfaultfd, _)) => userfaultfd,
            };
            // Many containers disable io_uring entirely.
            let forbidden = call.starts_with("io_uring") && matches!(outcome, "ENOSYS" | "EPERM");
            assert!(outcome == expected || forbidden, "{file}: {call}: {outcome}, not {expected}");
        }
    }
}
