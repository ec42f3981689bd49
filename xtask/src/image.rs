//! Builds the container image from the products and a few files of this machine's Debian packages.
//!
//! It needs no container engine, no registry and no privileges.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use crate::error::{Context, Error, output_of, text_of};
use crate::install::{read, write_atomically};
use crate::setup::{self, Capability};
use crate::version::VERSION;
use crate::{package, paths, progress};

/// Without a registry in the name, each engine would add a different one.
const NAME: &str = concat!("localhost/scifs:", env!("CARGO_PKG_VERSION"));

/// The files that Cargo built, and their directories in the image.
const PRODUCTS: [(&str, &str); 5] = [
    ("scifs", "usr/bin"),
    ("libscifs.so", "usr/lib"),
    ("libscifs_preload.so", "usr/lib"),
    ("libscifs_spread_preload.so", "usr/lib"),
    ("scifs-spread-rank", "usr/lib"),
];

const BUSYBOX: &str = "/bin/busybox";
/// The programs that `scifs-container` needs. BusyBox supplies the shell and all others.
const DEBIAN_PROGRAMS: [&str; 3] = [BUSYBOX, "/usr/bin/flock", "/usr/bin/getent"];

const TEXT_FILES: [(&str, &str); 3] = [
    ("etc/passwd", "root:x:0:0::/root:/bin/sh\nnonroot:x:65532:65532::/tmp:/bin/sh\n"),
    ("etc/group", "root:x:0:\nnonroot:x:65532:\n"),
    ("etc/nsswitch.conf", "passwd: files\ngroup: files\nhosts: files dns\n"),
];

/// Writes the image into the directory `out`, and returns its path.
pub(crate) fn build(built: &Path, out: &Path) -> Result<PathBuf, Error> {
    setup::ensure(&[Capability::Image])?;
    let _progress = progress::announce("building the container image".into());
    let work = tempfile::tempdir().context(|| "create a temporary directory".into())?;
    let root = Root::create(work.path().join("root"))?;
    let products = root.add_products(built)?;
    root.add_debian_files(&products)?;

    let layer = work.path().join("layer.tar");
    root.pack(&layer)?;
    let layout = Layout(work.path().join("layout"));
    layout.write(&layer)?;
    let archive = out.join(format!("scifs-{VERSION}-{}.oci.tar", architecture()?));
    output_of(tar(&archive, &layout.0).args(["blobs", "index.json", "manifest.json", "oci-layout"]))?;
    Ok(archive)
}

/// The root directory of the image.
struct Root(PathBuf);

impl Root {
    fn create(path: PathBuf) -> Result<Self, Error> {
        let root = Self(path);
        for dir in ["root", "run", "tmp", "var/tmp", "usr/bin", "usr/lib", "usr/lib64"] {
            fs::create_dir_all(root.0.join(dir)).context(|| format!("create {dir} in the image"))?;
        }
        for dir in ["bin", "lib", "lib64"] {
            root.link(dir, &format!("usr/{dir}"))?;
        }
        for (name, text) in TEXT_FILES {
            write_atomically(&root.0.join(name), text.as_bytes(), 0o644)?;
        }
        Ok(root)
    }

    fn link(&self, name: &str, target: &str) -> Result<(), Error> {
        symlink(target, self.0.join(name)).context(|| format!("link {name} in the image"))
    }

    /// Copies a file of this machine to the same path.
    fn mirror(&self, path: &Path, mode: u32) -> Result<(), Error> {
        write_atomically(&self.0.join(path.strip_prefix("/").unwrap_or(path)), &read(path)?, mode)
    }

    /// Adds the files of this project, and returns the paths of Cargo's products in the tree.
    fn add_products(&self, built: &Path) -> Result<Vec<PathBuf>, Error> {
        let source = paths::workspace();
        let mut products = Vec::new();
        for (name, dir) in PRODUCTS {
            let path = self.0.join(dir).join(name);
            output_of(
                Command::new("strip").arg("--strip-unneeded").arg(built.join(name)).arg("-o").arg(&path),
            )?;
            products.push(path);
        }
        let mut example = Command::new("cc");
        example.args([
            "-O2",
            "-s",
            "-Wall",
            "-Ibindings/c/include",
            "examples/indexed_job.c",
            "-lscifs",
            "-L",
        ]);
        output_of(
            example.arg(built).arg("-o").arg(self.0.join("usr/bin/scifs-example")).current_dir(&source),
        )?;
        let script = read(&source.join("packaging/scifs-container"))?;
        write_atomically(&self.0.join("usr/bin/scifs-container"), &script, 0o755)?;

        let doc = self.0.join("usr/share/doc/scifs");
        for name in ["LICENSE-APACHE", "LICENSE-MIT"] {
            write_atomically(&doc.join(name), &read(&source.join(name))?, 0o644)?;
        }
        write_atomically(&doc.join("third-party-licences"), package::licences()?.as_bytes(), 0o644)?;
        Ok(products)
    }

    /// Adds Debian's programs, and the libraries that they and the products need.
    fn add_debian_files(&self, products: &[PathBuf]) -> Result<(), Error> {
        let mut files = BTreeSet::from(DEBIAN_PROGRAMS.map(PathBuf::from));
        // BusyBox is static, which ldd reports as an error.
        let programs = DEBIAN_PROGRAMS.iter().filter(|program| **program != BUSYBOX);
        // A compiler that is not Debian's may have put its own libgcc first on the loader's path.
        let debian_libraries = format!("/lib/{}-linux-gnu", std::env::consts::ARCH);
        let mut ldd = Command::new("ldd");
        let libraries = text_of(ldd.args(programs).args(products).env("LD_LIBRARY_PATH", debian_libraries))?;
        for line in libraries.lines().filter(|line| line.starts_with('\t')) {
            files.extend(line.split_whitespace().find(|word| word.starts_with('/')).map(PathBuf::from));
        }
        let mut packages = BTreeSet::new();
        for file in &files {
            self.mirror(file, 0o755)?;
            packages.insert(package_of(file)?);
        }
        for applet in text_of(Command::new(BUSYBOX).arg("--list"))?.lines() {
            let name = format!("usr/bin/{applet}");
            if !self.0.join(&name).exists() {
                self.link(&name, "busybox")?;
            }
        }

        for package in &packages {
            let name = package.split(':').next().unwrap_or(package);
            self.mirror(&Path::new("/usr/share/doc").join(name).join("copyright"), 0o644)?;
            // Vulnerability scanners look here in images that have no dpkg.
            let status = text_of(Command::new("dpkg-query").args(["--status", package]))?;
            write_atomically(&self.0.join("var/lib/dpkg/status.d").join(name), status.as_bytes(), 0o644)?;
        }
        for licence in ["GPL-2", "GPL-3", "LGPL-2.1"] {
            self.mirror(&Path::new("/usr/share/common-licenses").join(licence), 0o644)?;
        }
        self.mirror(Path::new("/etc/os-release"), 0o644)
    }

    fn pack(&self, layer: &Path) -> Result<(), Error> {
        // The modes must not depend on the umask.
        output_of(Command::new("chmod").args(["-R", "u=rwX,go=rX"]).arg(&self.0))?;
        output_of(Command::new("chmod").args(["1777", "tmp", "var/tmp"]).current_dir(&self.0))?;
        output_of(tar(layer, &self.0).arg(".")).map(drop)
    }
}

/// Returns the Debian package that has a file. dpkg may know it with or without `/usr`.
fn package_of(file: &Path) -> Result<String, Error> {
    let search = |path: &Path| text_of(Command::new("dpkg-query").arg("--search").arg(path));
    let in_usr = Path::new("/usr").join(file.strip_prefix("/").unwrap_or(file));
    let found = search(&in_usr).or_else(|_| search(file))?;
    // Diversions precede the line that names the package.
    let owner = found.lines().last().and_then(|line| line.split(": ").next());
    Ok(owner.unwrap_or_default().into())
}

/// A directory in the OCI image layout.
struct Layout(PathBuf);

impl Layout {
    /// Writes an image with one layer.
    fn write(&self, layer: &Path) -> Result<(), Error> {
        let config = json!({
            "architecture": architecture()?,
            "os": "linux",
            "config": {
                "Entrypoint": ["scifs"],
                "Cmd": ["--help"],
                "Env": ["PATH=/usr/bin"],
                "Labels": {
                    "org.opencontainers.image.title": "SciFS",
                    "org.opencontainers.image.version": VERSION,
                },
            },
            "rootfs": { "type": "layers", "diff_ids": [format!("sha256:{}", sha256(layer)?)] },
        });
        let config = self.add_blob("config.v1+json", config.to_string().as_bytes())?;
        let compressed = output_of(Command::new("gzip").args(["--no-name", "--stdout"]).arg(layer))?.stdout;
        let layer = self.add_blob("layer.v1.tar+gzip", &compressed)?;
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "config": config.descriptor,
            "layers": [layer.descriptor],
        });
        let mut manifest = self.add_blob("manifest.v1+json", manifest.to_string().as_bytes())?.descriptor;
        manifest["annotations"] =
            json!({ "org.opencontainers.image.ref.name": NAME, "io.containerd.image.name": NAME });
        for (name, content) in [
            ("oci-layout", json!({ "imageLayoutVersion": "1.0.0" })),
            ("index.json", json!({ "schemaVersion": 2, "manifests": [manifest] })),
            // `docker load` reads only this file, unless Docker keeps its images in containerd.
            ("manifest.json", json!([{ "Config": config.path, "RepoTags": [NAME], "Layers": [layer.path] }])),
        ] {
            write_atomically(&self.0.join(name), content.to_string().as_bytes(), 0o644)?;
        }
        Ok(())
    }

    fn add_blob(&self, kind: &str, content: &[u8]) -> Result<Blob, Error> {
        let unnamed = self.0.join("blobs/sha256/unnamed");
        write_atomically(&unnamed, content, 0o644)?;
        let hash = sha256(&unnamed)?;
        let path = format!("blobs/sha256/{hash}");
        fs::rename(&unnamed, self.0.join(&path)).context(|| format!("create {path}"))?;
        let descriptor = json!({
            "mediaType": format!("application/vnd.oci.image.{kind}"),
            "digest": format!("sha256:{hash}"),
            "size": content.len(),
        });
        Ok(Blob { path, descriptor })
    }
}

struct Blob {
    /// Relative to the layout.
    path: String,
    descriptor: Value,
}

/// Prepares a command that archives files of `dir`. The same files always give the same archive.
pub(crate) fn tar(archive: &Path, dir: &Path) -> Command {
    let mut tar = Command::new("tar");
    tar.args(["--create", "--sort=name", "--mtime=@0", "--owner=0", "--group=0", "--numeric-owner"]);
    tar.arg("--file").arg(archive).arg("--directory").arg(dir);
    tar
}

fn sha256(file: &Path) -> Result<String, Error> {
    Ok(text_of(Command::new("sha256sum").arg(file))?.chars().take_while(char::is_ascii_hexdigit).collect())
}

/// Returns this machine's architecture, by the name that images and Debian use.
pub(crate) fn architecture() -> Result<&'static str, Error> {
    match std::env::consts::ARCH {
        "x86_64" => Ok("amd64"),
        "aarch64" => Ok("arm64"),
        other => Err(Error::Usage(format!("cannot build an image on {other}; use x86_64 or aarch64"))),
    }
}
