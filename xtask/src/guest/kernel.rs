//! Downloads Debian's stock kernel into `target/guest/kernel` and unpacks it.
//!
//! `apt-get download` needs no root privileges and installs nothing. The version is whatever
//! `linux-image-amd64` depends on, because Debian removes old versions from its servers. Delete the directory
//! to fetch a newer one. Kernels of other releases use private package lists.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::apt::Apt;
use crate::error::{Context, Error, output_of, text_of};
use crate::paths::remove_dir;

/// The generic kernel. Debian's cloud kernel lacks rdma_rxe.
const META_PACKAGE: &str = "linux-image-amd64";
const PACKAGE_FILE: &str = "package.deb";

/// Returns the kernel's package in `dir`, downloading it if it is missing.
pub(super) fn ensure_package(dir: &Path, debian: Option<&str>) -> Result<PathBuf, Error> {
    let package = dir.join(PACKAGE_FILE);
    if !package.exists() {
        fetch(dir, debian)?;
    }
    Ok(package)
}

/// An unpacked kernel package.
pub(super) struct Kernel {
    /// `uname -r` of this kernel.
    pub(super) release: String,
    pub(super) module_dir: PathBuf,
    image: PathBuf,
    modules: BTreeMap<String, Module>,
}

enum Module {
    BuiltIn,
    File(PathBuf),
}

impl Kernel {
    pub(super) fn unpack(package: &Path, into: &Path) -> Result<Self, Error> {
        output_of(Command::new("dpkg-deb").arg("--extract").arg(package).arg(into))?;
        let (module_dir, release) = find_modules(into)?;
        let mut modules = BTreeMap::new();
        for path in text_of(Command::new("find").arg(&module_dir).args(["-name", "*.ko*"]))?.lines() {
            modules.insert(module_name(path), Module::File(path.into()));
        }
        let built_in = module_dir.join("modules.builtin");
        for path in fs::read_to_string(&built_in).context(|| format!("read {}", built_in.display()))?.lines()
        {
            modules.insert(module_name(path), Module::BuiltIn);
        }
        let image = into.join(format!("boot/vmlinuz-{release}"));
        Ok(Self { release, module_dir, image, modules })
    }

    /// Writes the uncompressed image. Booting it through PVH avoids slow emulated decompression.
    pub(super) fn write_vmlinux(&self, vmlinux: &Path) -> Result<(), Error> {
        unpack_image(&self.image, vmlinux)
    }

    /// Appends the file of a module to `files`, after those of its dependencies, unless it is built in.
    ///
    /// modprobe could list them too, but only after depmod has read all 4,000 modules.
    pub(super) fn collect_module(&self, name: &str, files: &mut Vec<PathBuf>) -> Result<(), Error> {
        let module = self.modules.get(&module_name(name)).ok_or_else(|| {
            let release = &self.release;
            Error::KernelPackage(format!("the kernel {release} has no module {name}, which the guest needs"))
        })?;
        let Module::File(file) = module else { return Ok(()) };
        if files.contains(file) {
            return Ok(());
        }
        let dependencies = text_of(Command::new(super::tool("modinfo")).arg("--field=depends").arg(file))?;
        for dependency in dependencies.trim().split_terminator(',') {
            self.collect_module(dependency, files)?;
        }
        files.push(file.clone());
        Ok(())
    }
}

/// Returns the name of the module at a path. The kernel does not distinguish hyphens from underscores.
pub(super) fn module_name(path: &str) -> String {
    let file = path.rsplit_once('/').map_or(path, |(_, file)| file);
    file.split_once('.').map_or(file, |(name, _)| name).replace('-', "_")
}

/// Fetches into a temporary directory and renames it, so that a partial download is never used.
fn fetch(dir: &Path, debian: Option<&str>) -> Result<(), Error> {
    let apt = match debian {
        Some(suite) => Apt::for_suite(suite, &dir.with_extension("apt"))?,
        None => Apt::default(),
    };
    let name = package_name(&apt)?;
    let work = dir.with_extension("partial");
    remove_dir(&work)?;
    remove_dir(dir)?;
    fs::create_dir_all(&work).context(|| format!("create {}", work.display()))?;
    eprintln!("guest: fetching {name} from Debian ...");
    let package = work.join(PACKAGE_FILE);
    let downloaded = download(&apt, &name, &work)?;
    fs::rename(&downloaded, &package).context(|| format!("rename {}", downloaded.display()))?;
    fs::rename(&work, dir).context(|| format!("move the kernel to {}", dir.display()))
}

/// Resolves the metapackage to the current kernel package.
fn package_name(apt: &Apt) -> Result<String, Error> {
    if let Some(name) = query_apt(apt)? {
        return Ok(name);
    }
    if apt.may_update() {
        eprintln!("guest: refreshing the package lists (apt-get update) ...");
        apt.update()?;
        if let Some(name) = query_apt(apt)? {
            return Ok(name);
        }
    }
    Err(Error::KernelPackage(format!(
        "apt does not know the package {META_PACKAGE}, whose kernel the guest boots; run `apt-get update` as root, \
         and check that /etc/apt/sources.list names a Debian archive"
    )))
}

fn query_apt(apt: &Apt) -> Result<Option<String>, Error> {
    let answer = apt
        .cache()
        .args(["depends", "--important", META_PACKAGE])
        .output()
        .map_err(|source| Error::Spawn { program: "apt-cache".into(), source })?;
    Ok(parse_depends(&String::from_utf8_lossy(&answer.stdout)))
}

/// Finds the image among the lines that `apt-cache depends` prints.
fn parse_depends(text: &str) -> Option<String> {
    text.lines()
        .filter_map(|line| line.trim().strip_prefix("Depends: "))
        .find(|name| name.starts_with("linux-image-"))
        .map(str::to_owned)
}

fn download(apt: &Apt, package: &str, into: &Path) -> Result<PathBuf, Error> {
    let attempt = || output_of(apt.get().args(["download", package]).current_dir(into));
    if let Err(error) = attempt() {
        if !apt.may_update() {
            return Err(error);
        }
        // Stale package lists may name a version that has left the archive.
        apt.update()?;
        attempt()?;
    }
    let entries = fs::read_dir(into).context(|| format!("list {}", into.display()))?;
    entries
        .filter_map(|entry| Some(entry.ok()?.path()))
        .find(|path| path.extension().is_some_and(|e| e == "deb"))
        .ok_or_else(|| Error::KernelPackage(format!("`apt-get download {package}` left no .deb file")))
}

/// Returns the module directory and the kernel release. Debian 13 moved /lib to /usr/lib.
fn find_modules(unpacked: &Path) -> Result<(PathBuf, String), Error> {
    for place in ["lib/modules", "usr/lib/modules"] {
        let Ok(mut entries) = fs::read_dir(unpacked.join(place)) else { continue };
        if let Some(Ok(entry)) = entries.next() {
            return Ok((entry.path(), entry.file_name().to_string_lossy().into_owned()));
        }
    }
    Err(Error::KernelPackage("the kernel package has no lib/modules/RELEASE directory".into()))
}

/// Extracts the ELF image from a bzImage, as described in `Documentation/arch/x86/boot.rst`.
fn unpack_image(image: &Path, vmlinux: &Path) -> Result<(), Error> {
    let bytes = fs::read(image).context(|| format!("read {}", image.display()))?;
    let bad = |reason: &str| Error::KernelImage { path: image.to_path_buf(), reason: reason.into() };
    let payload = payload_of(&bytes).ok_or_else(|| bad("its header has no payload location"))?;
    let tool = match payload {
        [0xfd, b'7', b'z', b'X', b'Z', ..] => "xz",
        [0x28, 0xb5, 0x2f, 0xfd, ..] => "zstd",
        [0x1f, 0x8b, ..] => "gzip",
        _ => return Err(bad("its compression is neither xz, zstd nor gzip")),
    };
    let packed = vmlinux.with_extension("packed");
    fs::write(&packed, payload).context(|| format!("write {}", packed.display()))?;
    let input = fs::File::open(&packed).context(|| format!("open {}", packed.display()))?;
    let output = fs::File::create(vmlinux).context(|| format!("create {}", vmlinux.display()))?;
    let status = Command::new(tool)
        .args(["-d", "-c", "-q"])
        .stdin(input)
        .stdout(output)
        .status()
        .map_err(|source| Error::Spawn { program: tool.into(), source })?;
    fs::remove_file(&packed).context(|| format!("remove {}", packed.display()))?;
    if status.success() { Ok(()) } else { Err(bad(&format!("{tool} failed: {status}"))) }
}

fn payload_of(image: &[u8]) -> Option<&[u8]> {
    let word = |at: usize| Some(u32::from_le_bytes(image.get(at..at + 4)?.try_into().ok()?) as usize);
    let setup_sectors = usize::from(*image.get(0x1f1)?);
    let start = (setup_sectors + 1) * 512 + word(0x248)?;
    let payload = image.get(start..start.checked_add(word(0x24c)?)?)?;
    // The build appends the unpacked size to every format but gzip, which carries it itself.
    let tail = if payload.starts_with(&[0x1f, 0x8b]) { 0 } else { 4 };
    payload.get(..payload.len().checked_sub(tail)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_image_is_found_among_the_dependencies() {
        let text = "linux-image-amd64\n  Depends: linux-base\n  Depends: linux-image-6.1.0-9-amd64\n";
        assert_eq!(parse_depends(text).as_deref(), Some("linux-image-6.1.0-9-amd64"));
        assert_eq!(parse_depends("W: Unable to locate package\n"), None);
    }

    #[test]
    fn a_truncated_image_has_no_payload() {
        assert_eq!(payload_of(&[0; 100]), None);
        let mut image = vec![0; 0x400];
        image[0x24c] = 0xff;
        image[0x24d] = 0xff;
        assert_eq!(payload_of(&image), None);
    }

    #[test]
    fn the_payload_starts_after_the_setup_sectors_and_ends_before_its_size() {
        let mut image = vec![0; 0x400 + 16];
        image[0x1f1] = 1;
        image[0x24c] = 12;
        image[0x400..0x40c].copy_from_slice(b"payloadxSIZE");
        assert_eq!(payload_of(&image), Some(&b"payloadx"[..]));
    }
}
