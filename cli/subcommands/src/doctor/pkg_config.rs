//! Builds and runs a C program as the documents tell users to. That the library exists does not show that
//! pkg-config or the dynamic loader can find it.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use super::{Outcome, create_temporary_dir, find_libscifs};

/// Prints the path of the libscifs that the loader chose.
const PROGRAM: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <scifs.h>
#include <stdio.h>

int main(void) {
    Dl_info library;
    if (!scifs_strerror(0) || !dladdr(dlsym(RTLD_DEFAULT, "scifs_strerror"), &library)) return 1;
    puts(library.dli_fname);
}
"#;

pub(super) fn check() -> Outcome {
    let library = find_libscifs()?;
    let library_dir = library.parent().unwrap_or(&library).display();
    run(Command::new("pkg-config").arg("--version"))
        .map_err(|problem| format!("{problem}; install the package pkgconf"))?;
    let flags = run(Command::new("pkg-config").args(["--cflags", "--libs", "scifs"])).map_err(|_| {
        if library.with_file_name("pkgconfig/scifs.pc").exists() {
            format!("pkg-config cannot find scifs.pc; add {library_dir}/pkgconfig to PKG_CONFIG_PATH")
        } else {
            "pkg-config cannot find scifs.pc; install it with `cargo xtask install`".into()
        }
    })?;

    let dir = create_temporary_dir()?;
    let loaded = compile(&dir, &flags).and_then(|mut program| {
        run(&mut program).map_err(|problem| {
            format!("{problem}; run `cargo xtask install` again, or add {library_dir} to LD_LIBRARY_PATH")
        })
    });
    fs::remove_dir_all(&dir).map_err(|error| format!("cannot remove {}: {error}", dir.display()))?;
    let loaded = loaded?;

    // The library must have the version of the daemon.
    if !fs::canonicalize(&loaded).is_ok_and(|loaded| loaded == library) {
        return Err(format!(
            "a C program loads {loaded} instead of {}; remove the other installation, or correct \
             PKG_CONFIG_PATH and LD_LIBRARY_PATH",
            library.display()
        ));
    }
    Ok(format!("built and ran a C program with {flags}"))
}

/// Compiles [`PROGRAM`] in `dir`, and returns the command that runs it.
fn compile(dir: &Path, flags: &str) -> Result<Command, String> {
    let source = dir.join("probe.c");
    let program = dir.join("probe");
    fs::write(&source, PROGRAM).map_err(|error| format!("cannot write {}: {error}", source.display()))?;
    // A shell splits `$(pkg-config ...)` in the same way.
    run(Command::new("cc").arg(source).arg("-o").arg(&program).args(flags.split_whitespace()).arg("-ldl"))
        .map_err(|problem| {
            format!("{problem}; install the packages gcc and libc6-dev, or correct scifs.pc")
        })?;
    Ok(Command::new(program))
}

/// Returns a command's output, or its first line of errors.
fn run(command: &mut Command) -> Result<String, String> {
    let name = command.get_program().display().to_string();
    let output =
        command.stdin(Stdio::null()).output().map_err(|error| format!("cannot run {name}: {error}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim().into());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    // A semicolon would start the fix.
    Err(errors.lines().next().map_or_else(|| format!("{name} failed"), |line| line.replace(';', ",")))
}
