//! `cargo xtask package`: builds the Debian package, tarball, image, wheel and API jar, and their checksums.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cargo::{PRODUCTS, cargo};
use crate::error::{Context, Error, output_of};
use crate::install::{self, read, write_atomically};
use crate::setup::{self, Capability};
use crate::version::VERSION;
use crate::{image, java, paths, progress, tarball, wheel};

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The Cargo profile; dist gives the fastest code and takes longest to build
    #[arg(long, default_value = "dist", value_parser = ["dist", "release", "dev"])]
    profile: String,
    /// The directory for the packages [default: target/packages]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

/// The staging tree, where the dpkg tools expect it.
const TREE: &str = "debian/scifs";
const CHECKSUMS: &str = "SHA256SUMS";
const CAPABILITIES: [Capability; 3] = [Capability::Packaging, Capability::Image, Capability::Java];

pub(crate) fn run(options: &Options) -> Result<u8, Error> {
    let out = options.out.clone().unwrap_or_else(|| paths::target().join("packages"));
    let out = std::path::absolute(out).context(|| "find the output directory".into())?;
    fs::create_dir_all(&out).context(|| format!("create {}", out.display()))?;
    build(&options.profile, &out)?;
    print_checksums(&out)?;
    Ok(0)
}

/// Compiles the products, and packages them as [`assemble`] does.
pub(crate) fn build(profile: &str, out: &Path) -> Result<Vec<PathBuf>, Error> {
    // Report what is missing before the long build instead of after it.
    setup::ensure(&CAPABILITIES)?;
    assemble(profile, &install::build(profile)?, out)
}

/// Writes the packages of the products in `built` and their checksums into `out`. Returns the packages.
pub(crate) fn assemble(profile: &str, built: &Path, out: &Path) -> Result<Vec<PathBuf>, Error> {
    setup::ensure(&CAPABILITIES)?;
    java::build_adapter()?;
    let jar = out.join(format!("scifs-api-{VERSION}.jar"));
    write_atomically(&jar, &read(&paths::workspace().join(java::API_JAR))?, 0o644)?;
    let licences = licences()?;
    let packages = vec![
        build_deb(built, &licences, out)?,
        tarball::build(built, &licences, out)?,
        image::build(built, out)?,
        wheel::build(profile, built, &licences, out)?,
        jar,
    ];
    write_checksums(out, &packages)?;
    Ok(packages)
}

/// Lists `files`, which are in `dir`, for `sha256sum --check`.
pub(crate) fn write_checksums(dir: &Path, files: &[PathBuf]) -> Result<(), Error> {
    let names = files.iter().filter_map(|file| file.file_name());
    let sums = output_of(Command::new("sha256sum").current_dir(dir).args(names))?.stdout;
    write_atomically(&dir.join(CHECKSUMS), &sums, 0o644)
}

pub(crate) fn print_checksums(dir: &Path) -> Result<(), Error> {
    println!("These files and their {CHECKSUMS} are in {}:", dir.display());
    print!("{}", String::from_utf8_lossy(&read(&dir.join(CHECKSUMS))?));
    Ok(())
}

/// Stages an installation under `/usr`, and lets `packaging/debian/build.sh` turn it into a package.
fn build_deb(built: &Path, licences: &str, out: &Path) -> Result<PathBuf, Error> {
    let _progress = progress::announce("building the Debian package".into());
    let work = tempfile::tempdir().context(|| "create a temporary directory".into())?;
    let usr = work.path().join(TREE).join("usr");
    install::copy_files(built, Path::new("/usr"), &usr)?;
    write_atomically(&usr.join("share/doc/scifs/third-party-licences"), licences.as_bytes(), 0o644)?;
    let mut script = Command::new(paths::workspace().join("packaging/debian/build.sh"));
    output_of(script.current_dir(work.path()).arg(VERSION).arg(out))?;
    Ok(out.join(format!("scifs_{VERSION}-1_{}.deb", image::architecture()?)))
}

/// Collects the licence texts of the crates that are linked into the products, each distinct text once.
pub(crate) fn licences() -> Result<String, Error> {
    let tree = ["tree", "--locked", "--edges=normal,no-proc-macro", "--prefix=none"];
    let tree = String::from_utf8_lossy(&output_of(cargo(&tree).args(PRODUCTS))?.stdout).into_owned();
    let linked: BTreeSet<_> = tree.lines().collect();
    let metadata = ["metadata", "--locked", "--format-version=1", "--filter-platform=host-tuple"];
    let metadata: serde_json::Value = serde_json::from_slice(&output_of(&mut cargo(&metadata))?.stdout)
        .map_err(|error| Error::Usage(format!("cannot parse the output of cargo metadata: {error}")))?;
    let mut users = BTreeMap::<String, BTreeSet<String>>::new();
    for package in metadata["packages"].as_array().into_iter().flatten() {
        let field = |name| package[name].as_str().unwrap_or_default();
        let name = format!("{} v{}", field("name"), field("version"));
        if !linked.contains(name.as_str()) {
            continue;
        }
        let mut texts = licence_files(Path::new(field("manifest_path")))?;
        if texts.is_empty() {
            texts.push(format!("See {} for the text of the licence.", field("repository")));
        }
        for text in texts {
            users.entry(text).or_default().insert(format!("{name} ({})\n", field("license")));
        }
    }
    let section = |(text, users)| format!("{:=<80}\n{}\n{text}\n\n", "", String::from_iter(users));
    Ok(users.into_iter().map(section).collect())
}

/// Reads the licence files next to a crate's manifest.
fn licence_files(manifest: &Path) -> Result<Vec<String>, Error> {
    let dir = manifest.with_file_name("");
    let is_licence = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_uppercase();
        path.is_file() && ["LICEN", "COPY", "NOTICE"].iter().any(|prefix| name.starts_with(prefix))
    };
    let entries = fs::read_dir(&dir).context(|| format!("list {}", dir.display()))?;
    let files = entries.flatten().map(|entry| entry.path()).filter(is_licence);
    files.map(|path| Ok(String::from_utf8_lossy(&read(&path)?).trim().to_owned())).collect()
}
