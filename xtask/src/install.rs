//! `cargo xtask install`: installs or removes the command, libraries, jars, manual page and systemd units.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cargo::build_products;
use crate::error::{Context, Error, output_of};
use crate::{java, paths, root};

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The installation prefix; mount(8) finds the command only under /usr/local and /usr
    #[arg(long, default_value = "/usr/local")]
    prefix: PathBuf,
    /// Uninstall from the prefix
    #[arg(long)]
    remove: bool,
    /// Leave out the jars that `scifs java` needs, so that the build needs neither a JDK nor Maven
    #[arg(long, conflicts_with = "remove")]
    without_java: bool,
}

/// Each installed path, relative to the prefix, and the source of its contents.
const FILES: [(&str, Origin); 21] = [
    ("bin/scifs", Origin::Built),
    ("lib/libscifs.so", Origin::Built),
    ("lib/libscifs.a", Origin::Built),
    ("lib/libscifs_preload.so", Origin::Built),
    ("lib/libscifs_jvm.so", Origin::Built),
    ("lib/libscifs_nbd.so", Origin::Built),
    ("lib/libscifs_spread_preload.so", Origin::Built),
    ("lib/scifs/scifs-spread-rank", Origin::Built),
    ("share/java/scifs-jvm.jar", Origin::Source(java::AGENT_JAR)),
    ("share/java/scifs-api.jar", Origin::Source(java::API_JAR)),
    ("include/scifs.h", Origin::Source("bindings/c/include/scifs.h")),
    ("include/scifs.hpp", Origin::Source("bindings/c/include/scifs.hpp")),
    ("lib/pkgconfig/scifs.pc", Origin::Template("scifs.pc")),
    ("share/man/man8/scifs.8", Origin::Generated(&["manual"])),
    ("share/bash-completion/completions/scifs", Origin::Generated(&["completions", "bash"])),
    ("share/zsh/site-functions/_scifs", Origin::Generated(&["completions", "zsh"])),
    ("share/fish/vendor_completions.d/scifs.fish", Origin::Generated(&["completions", "fish"])),
    ("lib/systemd/system/scifs@.service", Origin::Template("scifs@.service")),
    ("lib/systemd/system/scifs-node.service", Origin::Template("scifs-node.service")),
    ("lib/sysusers.d/scifs.conf", Origin::Source("packaging/scifs.sysusers")),
    ("lib/udev/rules.d/60-scifs.rules", Origin::Source("packaging/scifs.rules")),
];

enum Origin {
    /// The file of the same name that Cargo built.
    Built,
    /// A file in the source tree, where Maven builds too.
    Source(&'static str),
    /// The output of `scifs` with these arguments.
    Generated(&'static [&'static str]),
    /// A template in `packaging/`.
    Template(&'static str),
}

pub(crate) fn run(options: &Options) -> Result<u8, Error> {
    let prefix = std::path::absolute(&options.prefix).context(|| "find the prefix".into())?;
    if prefix.starts_with("/usr") {
        root::rerun("change the files in /usr")?;
    }
    if options.remove {
        return remove(&prefix);
    }
    if !options.without_java {
        println!("Building the JVM adapter ...");
        java::build_adapter().inspect_err(|_| eprintln!("install: --without-java needs no JDK or Maven"))?;
    }
    let built = build("release")?;
    for (name, origin) in &FILES {
        let path = prefix.join(name);
        if options.without_java && name.ends_with(".jar") {
            // The jars of an earlier installation would not match the new libraries.
            remove_file(&path)?;
        } else {
            copy_file(name, origin, &built, &prefix, &prefix)?;
            println!("  {}", path.display());
        }
    }
    if prefix.starts_with("/usr") && root::is_root() {
        // Refresh the dynamic loader's cache.
        output_of(&mut Command::new("/sbin/ldconfig"))?;
        create_group()?;
    }
    if !prefix.starts_with("/usr") {
        let prefix = prefix.display();
        println!("Run: export PATH={prefix}/bin:$PATH PKG_CONFIG_PATH={prefix}/lib/pkgconfig");
    }
    println!("Try: scifs doctor; mount -t fuse scifs /mnt && scifs status /mnt; man scifs");
    Ok(0)
}

/// Creates the group whose members get the fast path, as the Debian package does.
fn create_group() -> Result<(), Error> {
    let mut script = Command::new(paths::workspace().join("packaging/debian/postinst"));
    // sudo and su may leave the directories of groupadd and udevadm out.
    let output = output_of(script.arg("configure").env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin"))?;
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    println!("To give a user the fast path (see SECURITY.md): usermod --append --groups scifs USER");
    Ok(())
}

/// Builds the command and the libraries, and returns their directory.
pub(crate) fn build(profile: &str) -> Result<PathBuf, Error> {
    println!("Building scifs (a few minutes the first time) ...");
    build_products(&["--profile", profile])?;
    Ok(if profile == "dev" { paths::debug() } else { paths::target().join(profile) })
}

/// Writes the files of an installation for `prefix` into `destination`.
pub(crate) fn copy_files(built: &Path, prefix: &Path, destination: &Path) -> Result<(), Error> {
    for (name, origin) in &FILES {
        copy_file(name, origin, built, prefix, destination)?;
    }
    Ok(())
}

/// Lists the installed files that Cargo has built, relative to the prefix.
pub(crate) fn binaries() -> impl Iterator<Item = &'static str> {
    FILES.iter().filter(|(_, origin)| matches!(origin, Origin::Built)).map(|(name, _)| *name)
}

fn copy_file(
    name: &str,
    origin: &Origin,
    built: &Path,
    prefix: &Path,
    destination: &Path,
) -> Result<(), Error> {
    write_atomically(&destination.join(name), &content(name, origin, built, prefix)?, mode(name))
}

pub(crate) fn read(path: &Path) -> Result<Vec<u8>, Error> {
    fs::read(path).context(|| format!("read {}", path.display()))
}

fn mode(name: &str) -> u32 {
    if name.starts_with("bin/") || name.starts_with("lib/scifs/") || name.ends_with(".so") {
        0o755
    } else {
        0o644
    }
}

fn content(name: &str, origin: &Origin, built: &Path, prefix: &Path) -> Result<Vec<u8>, Error> {
    match origin {
        Origin::Built => read(&built.join(Path::new(name).file_name().unwrap_or_default())),
        Origin::Source(path) => read(&paths::workspace().join(path)),
        Origin::Generated(arguments) => {
            Ok(output_of(Command::new(built.join("scifs")).args(*arguments))?.stdout)
        }
        Origin::Template(name) => {
            let path = paths::workspace().join("packaging").join(name);
            let text = fs::read_to_string(&path).context(|| format!("read {}", path.display()))?;
            // Only /usr/lib is on the dynamic loader's path everywhere. Other programs record the directory.
            // With the old kind of tag, which some linkers still choose, LD_LIBRARY_PATH would have no effect.
            let rpath =
                if prefix == Path::new("/usr") { "" } else { "-Wl,--enable-new-dtags,-rpath,${libdir} " };
            let text = text.replace("@PREFIX@", &prefix.to_string_lossy()).replace("@RPATH@", rpath);
            Ok(text.replace("@VERSION@", env!("CARGO_PKG_VERSION")).into_bytes())
        }
    }
}

/// Replaces a file atomically, which also works while the old executable is running.
pub(crate) fn write_atomically(path: &Path, content: &[u8], mode: u32) -> Result<(), Error> {
    let dir = path.parent().unwrap_or(Path::new("/"));
    let context = || format!("write {}", path.display());
    fs::create_dir_all(dir).context(context)?;
    let mut name = path.as_os_str().to_owned();
    name.push(".new");
    let temporary = PathBuf::from(name);
    fs::write(&temporary, content).context(context)?;
    fs::set_permissions(&temporary, fs::Permissions::from_mode(mode)).context(context)?;
    fs::rename(&temporary, path).context(context)
}

fn remove(prefix: &Path) -> Result<u8, Error> {
    for (name, _) in &FILES {
        remove_file(&prefix.join(name))?;
    }
    // The directory stays if a wheel has installed files in it too.
    let _ = fs::remove_dir(prefix.join("lib/scifs"));
    println!("removed from {}", prefix.display());
    Ok(0)
}

fn remove_file(path: &Path) -> Result<(), Error> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        other => other.context(|| format!("remove {}", path.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_template_placeholders_are_replaced() {
        for (name, origin) in FILES.iter().filter(|(_, origin)| matches!(origin, Origin::Template(_))) {
            let text =
                String::from_utf8(content(name, origin, &paths::debug(), Path::new("/opt/x")).unwrap())
                    .unwrap();
            let expected =
                if name.ends_with(".pc") { "prefix=/opt/x\n" } else { "ExecStart=/opt/x/bin/scifs " };
            assert!(
                text.contains(expected) && !text.contains("@PREFIX@") && !text.contains("@VERSION@"),
                "{text}"
            );
        }
    }

    #[test]
    fn programs_record_the_library_directory_unless_the_prefix_is_usr() {
        for (prefix, flags) in [("/usr", ""), ("/usr/local", "-Wl,--enable-new-dtags,-rpath,${libdir} ")] {
            let file = content("", &Origin::Template("scifs.pc"), &paths::debug(), Path::new(prefix));
            let text = String::from_utf8(file.unwrap()).unwrap();
            assert!(text.contains(&format!("Libs: -L${{libdir}} {flags}-lscifs\n")), "{text}");
        }
    }
}
