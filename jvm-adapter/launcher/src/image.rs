//! The cache of images. An image is a JDK's `java.base`, instrumented by one version of the agent.
//!
//! For each JDK, the cache has the images `JDK-VERSION`, the lock `JDK.lock` and, during a build, `JDK-new`.
//! Both parts of the name are hashes. A build removes the JDK's other images unless a job is using them. That
//! job may belong to another installation of SciFS, or run on another machine with the same home directory.

use std::env;
use std::fs::{self, File};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish};
use rustix::fs::Access;

use super::error::JavaError;
use super::jdk::{self, Jdk, is_trusted};
use super::jvm::without_soft_file_size_limit;
use scifs_control::sockets;
use scifs_jobs::{IoContext, tie_to_parent};

const BUILDER: &str = "scifs.jvm.image.ImageBuilder";

/// Every job holds a shared lock on this file of its image.
const USERS: &str = "users.lock";

/// An image, which stays in the cache for as long as this value exists.
pub(crate) struct Image {
    pub(crate) dir: PathBuf,
    _users: File,
}

impl Image {
    fn open(dir: &Path) -> io::Result<Self> {
        let users = open_users(dir)?;
        users.lock_shared()?;
        // A build may have removed the image before this got the lock.
        if fs::metadata(dir.join(USERS))?.ino() != users.metadata()?.ino() {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(Self { dir: dir.into(), _users: users })
    }
}

/// On NFS, a shared lock needs read access, and an exclusive one needs write access.
fn open_users(image: &Path) -> io::Result<File> {
    File::options().read(true).write(true).open(image.join(USERS))
}

/// Returns the image, after building it if necessary.
pub(crate) fn ensure(jdk: &Jdk, jar: &Path) -> Result<Image, JavaError> {
    let modules = jdk.home.join("lib/modules");
    let modules = modules.metadata().context("look up", &modules)?;
    let version = hash((modules.len(), modules.modified().ok(), fs::read(jar).context("read", jar)?));
    let cache = cache_dir()?;
    let prefix = hash(&jdk.home);
    if let Ok(image) = Image::open(&cache.join(format!("{prefix}-{version}"))) {
        return Ok(image);
    }
    let message =
        format!("scifs: instrumenting the class library of {} (first run only)", jdk.home.display());
    let spinner = ProgressBar::new_spinner().with_message(message).with_finish(ProgressFinish::AndClear);
    spinner.enable_steady_tick(Duration::from_millis(200));
    add(&cache, &prefix, &version, |dir| build(jdk, jar, dir))
}

/// Builds an image, unless another process does so first.
fn add(
    cache: &Path,
    prefix: &str,
    version: &str,
    build: impl FnOnce(&Path) -> Result<(), JavaError>,
) -> Result<Image, JavaError> {
    let lock = cache.join(format!("{prefix}.lock"));
    let _lock = File::create(&lock).and_then(|file| file.lock().map(|()| file)).context("lock", &lock)?;
    let dir = cache.join(format!("{prefix}-{version}"));
    if let Ok(image) = Image::open(&dir) {
        return Ok(image);
    }
    for entry in fs::read_dir(cache).context("read", cache)?.flatten() {
        if entry.file_name().to_string_lossy().starts_with(&format!("{prefix}-")) {
            // An obsolete image that remains only wastes space.
            let _ = remove_if_unused(&entry.path());
        }
    }
    let new = cache.join(format!("{prefix}-new"));
    fs::DirBuilder::new().mode(0o700).create(&new).context("create", &new)?;
    File::create(new.join(USERS)).context("write", &new)?;
    build(&new).inspect_err(|_| drop(fs::remove_dir_all(&new)))?;
    fs::rename(&new, &dir).context("create", &dir)?;
    Ok(Image::open(&dir).context("open", &dir)?)
}

/// The file of the users goes first, so that no job can open what an interrupted removal has left.
fn remove_if_unused(image: &Path) -> io::Result<()> {
    match open_users(image) {
        Ok(users) => {
            users.try_lock()?;
            fs::remove_file(image.join(USERS))?;
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    fs::remove_dir_all(image)
}

fn hash(value: impl Hash) -> String {
    format!("{:016x}", BuildHasherDefault::<DefaultHasher>::default().hash_one(value))
}

fn build(jdk: &Jdk, jar: &Path, dir: &Path) -> Result<(), JavaError> {
    let mut command = jdk::tool(&jdk.java());
    // The build is too short to repay the optimizing compiler or a concurrent collector.
    command.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]);
    command.args(["-XX:-UsePerfData", "-cp"]).arg(jar).arg(BUILDER).arg(dir);
    let output =
        without_soft_file_size_limit(|| tie_to_parent(&mut command).output()).context("run", jdk.java())?;
    if !output.status.success() {
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).trim_end().to_owned();
        return Err(JavaError::Image { home: jdk.home.clone(), status: output.status, output: text });
    }
    // A power failure must not leave empty files under the final name.
    for path in fs::read_dir(dir).context("read", dir)?.flatten().map(|entry| entry.path()) {
        File::open(&path).and_then(|file| file.sync_all()).context("write", &path)?;
    }
    Ok(())
}

fn cache_dir() -> Result<PathBuf, JavaError> {
    let variable = |name| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let base = variable("XDG_CACHE_HOME").or_else(|| Some(variable("HOME")?.join(".cache")));
    let fallback = env::temp_dir().join(format!("scifs-{}/jvm", rustix::process::getuid().as_raw()));
    let preferred = base.and_then(|base| prepare_private(&base.join("scifs/jvm")));
    preferred.or_else(|| prepare_private(&fallback)).ok_or(JavaError::NoCache(fallback))
}

/// Creates a writable directory and returns its real path, unless another user could replace its contents.
/// With sudo, for example, `HOME` may belong to another user.
fn prepare_private(dir: &Path) -> Option<PathBuf> {
    let existing = dir.ancestors().find_map(|dir| dir.canonicalize().ok())?;
    existing.ancestors().all(is_trusted).then(|| sockets::ensure_private_dir(dir).ok())??;
    let dir = dir.canonicalize().ok()?;
    (dir.ancestors().all(is_trusted) && rustix::fs::access(&dir, Access::WRITE_OK).is_ok()).then_some(dir)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_new_image_replaces_only_those_that_no_job_uses() {
        let cache = tempfile::tempdir().unwrap();
        let obtain = |version| add(cache.path(), "jdk", version, |_| Ok(())).unwrap();
        let unused = obtain("1").dir;
        let used = obtain("2");
        assert!(!unused.exists());
        let newest = obtain("3");
        assert!(used.dir.exists() && newest.dir.exists());
        let found = add(cache.path(), "jdk", "2", |_| panic!("the image exists")).unwrap();
        assert_eq!(found.dir, used.dir);
    }

    #[test]
    fn an_image_whose_removal_was_interrupted_is_built_again() {
        let cache = tempfile::tempdir().unwrap();
        let dir = add(cache.path(), "jdk", "1", |_| Ok(())).unwrap().dir;
        fs::remove_file(dir.join(USERS)).unwrap();
        assert!(Image::open(&dir).is_err());
        let image =
            add(cache.path(), "jdk", "1", |new| Ok(fs::write(new.join("built"), "").context("write", new)?));
        assert!(image.unwrap().dir.join("built").exists());
    }

    #[test]
    fn a_cache_below_a_world_writable_directory_is_not_used() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("scifs/jvm");
        assert!(prepare_private(&dir).is_some());
        fs::set_permissions(temp.path(), fs::Permissions::from_mode(0o777)).unwrap();
        assert_eq!(prepare_private(&dir), None);
    }
}
