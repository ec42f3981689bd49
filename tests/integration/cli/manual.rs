//! Tests of the generated manual page and shell completions.

use std::process::{Command, Stdio};

use scifs_harness::{Sandbox, assert_success};

#[test]
fn manual_page_renders_without_warnings() {
    let sandbox = Sandbox::new("manual");
    let path = sandbox.path("scifs.8");
    std::fs::write(&path, sandbox.ok(&["manual"])).unwrap();
    let mut man = Command::new("man");
    let output = man.args(["--warnings", "-l", &path]).env("MANWIDTH", "100").stdin(Stdio::null()).output();
    // If man(1) is not installed, check the troff source instead.
    let page = match output {
        Ok(output) => {
            assert_eq!(String::from_utf8_lossy(&output.stderr), "");
            assert_success(&output, "man")
        }
        Err(_) => std::fs::read_to_string(&path).unwrap().replace("\\-", "-"),
    };
    for expected in ["dev up", "umount", "memory=SIZE", "EXIT STATUS", "user.scifs.address"] {
        assert!(page.contains(expected), "{expected}");
    }
}

#[test]
fn generates_completions_for_common_shells() {
    let sandbox = Sandbox::new("completions");
    for shell in ["bash", "zsh", "fish"] {
        let text = sandbox.ok(&["completions", shell]);
        assert!(text.contains("umount") && text.contains("scifs"), "{shell}");
    }
    assert_eq!(sandbox.scifs(&["completions", "csh"]).status.code(), Some(1));
    let bash = sandbox.path("bash");
    std::fs::write(&bash, sandbox.ok(&["completions", "bash"])).unwrap();
    assert_success(&Command::new("bash").args(["-n", &bash]).output().unwrap(), "bash -n");
}
