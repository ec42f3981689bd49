//! Compiles the TCP baseline, a C program. `cc` is always available, because rustc links with it.

use std::path::Path;
use std::process::Command;

const SOURCE: &str = "src/fabric/tcp_baseline.c";

fn main() {
    println!("cargo::rerun-if-changed={SOURCE}");
    let out = std::env::var("OUT_DIR").expect("set by cargo");
    let program = Path::new(&out).join("tcp-baseline");
    let arguments = ["-O2", "-Wall", "-Wextra", "-Werror", "-pthread", SOURCE, "-o"];
    let status = Command::new("cc").args(arguments).arg(&program).status();
    assert!(status.is_ok_and(|status| status.success()), "cc cannot compile {SOURCE}: install gcc");
    println!("cargo::rustc-env=TCP_BASELINE={}", program.display());
}
