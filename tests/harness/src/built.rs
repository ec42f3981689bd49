//! The programs and libraries under test. `cargo test` does not build those of other packages.

use std::path::Path;
use std::process::Command;
use std::sync::OnceLock;

use crate::{assert_success, binary, or_panic};

/// Brings the workspace's programs and libraries up to date, and returns the path of `scifs`.
pub fn scifs_program() -> &'static str {
    static PROGRAM: OnceLock<String> = OnceLock::new();
    PROGRAM.get_or_init(|| {
        // `cargo xtask test` has built them already.
        if std::env::var_os("SCIFS_PREBUILT").is_none() {
            build();
        }
        or_panic(binary("scifs")).display().to_string()
    })
}

/// Returns the directory of [`scifs_program`], which also has the libraries.
pub fn libraries() -> &'static Path {
    Path::new(scifs_program()).parent().expect("the path is absolute")
}

fn build() {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(env!("CARGO_MANIFEST_DIR"));
    cargo.args(["build", "--quiet", "--workspace", "--lib", "--bins", "--examples"]);
    if !cfg!(debug_assertions) {
        cargo.arg("--release");
    }
    assert_success(&cargo.output().expect("Cargo has built this test"), "build the workspace");
}
