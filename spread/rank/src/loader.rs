//! Does the work of execve(2).
//!
//! A program for glibc is passed to its dynamic loader as an argument, because only then can the library be
//! preloaded without a change to the environment. Any other program is loaded as the kernel would do it.

use std::ffi::{CString, OsStr, OsString};
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use object::read::elf::{FileHeader, ProgramHeader};
use object::{LittleEndian, Object, ObjectKind, elf};
use rustix::fs::{Access, AtFlags, CWD, FileType, Mode, OFlags};
use rustix::io::{Errno, Result};
use scifs_client::program::ProgramKind;
use scifs_client::runtime;
use scifs_spread_abi::{HOME_GATE, PAGE_BYTES, SETTINGS_VARIABLE};
use zerocopy::IntoBytes;

use crate::cpu::{self, Call, Context};
use crate::elf::{Elf, Segment, protection_of};
use crate::memory::{self, KERNEL_ADDRESS, WRITABLE};
use crate::role::Role;
use crate::space::{Mapping, Space};
use crate::{procfs, report, vdso};

/// `/proc/self/exe` leads nowhere once the first thread has exited.
pub(crate) const OWN_EXECUTABLE: &str = "/proc/thread-self/exe";
/// The kernel's limits on the first line of a script, and on scripts that interpret each other.
const SCRIPT_LINE_BYTES_MAX: u64 = 256;
const SCRIPTS_MAX: usize = 5;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ResolveError {
    /// execve(2) would fail too.
    #[error(transparent)]
    Failed(#[from] Errno),
    /// If anything can run the file, only the kernel can.
    #[error("{path} {reason}")]
    KernelOnly { path: PathBuf, reason: KernelOnly },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum KernelOnly {
    #[error("needs privileges; use a copy without set-ID bits and capabilities")]
    Privileged,
    #[error("is not a program for x86-64; compile it for that")]
    Foreign,
    #[error("is not readable; add that permission")]
    Unreadable,
    /// The kernel fails with `ENOEXEC` unless `binfmt_misc` knows the format.
    #[error("is neither an ELF executable nor a script that starts with #!; run its interpreter instead")]
    UnknownFormat,
}

#[derive(Debug)]
pub(crate) struct Program {
    /// The executable, and the name that it has had.
    file: OwnedFd,
    path: PathBuf,
    /// The path that was passed to execve(2).
    name: PathBuf,
    arguments: Vec<OsString>,
    executable: Elf,
    interpreter: Option<Elf>,
    /// The program uses glibc's dynamic loader, and its threads are glibc's.
    can_preload: bool,
}

/// The executable of a running program. Its name may come to mean another file, or none.
#[derive(Debug)]
pub(crate) struct Executable {
    pub(crate) path: PathBuf,
    pub(crate) file: OwnedFd,
    /// This stands in for `/proc/self/exe`.
    pub(crate) link: PathBuf,
    /// glibc's dynamic loader has been given the path, and has not opened it yet.
    is_awaited: AtomicBool,
}

impl Executable {
    /// Returns true only for the call with which the dynamic loader opens the file.
    pub(crate) fn is_wanted_by_loader(&self, path: &[u8]) -> bool {
        path == self.path.as_os_str().as_bytes() && self.is_awaited.swap(false, SeqCst)
    }
}

/// Where a file has been loaded.
#[derive(Clone, Copy, Debug)]
struct Image {
    start: usize,
    /// The distance from the addresses for which it was linked.
    bias: usize,
    entry: usize,
    segment_table: usize,
    segments: usize,
}

/// A program that has been loaded as the kernel would load it.
#[derive(Debug)]
pub(crate) struct Loaded {
    pub(crate) context: Context,
    /// The path and the bias of the executable, and of its interpreter.
    pub(crate) modules: Vec<(PathBuf, usize)>,
}

/// What a program finds on its stack, apart from what its files determine.
struct Surroundings<'a> {
    arguments: &'a [OsString],
    environment: Vec<Vec<u8>>,
    vdso: usize,
}

/// Performs mmap(2) for the program.
type Mapper<'a> = &'a mut dyn FnMut(Mapping) -> Result<usize>;

impl Program {
    /// Finds the executable that runs a file, which has been opened under a name.
    pub(crate) fn resolve(
        name: &Path,
        mut file: OwnedFd,
        mut arguments: Vec<OsString>,
    ) -> std::result::Result<Self, ResolveError> {
        let mut path = name.to_owned();
        arguments.resize(arguments.len().max(1), OsString::new());
        for _ in 0..=SCRIPTS_MAX {
            let link = procfs::link_to(file.as_raw_fd());
            check_executable(&link)?;
            let kernel_only = |reason| ResolveError::KernelOnly { path: path.clone(), reason };
            if let Some(mut words) = script_command(&link).map_err(|_| kernel_only(KernelOnly::Unreadable))? {
                if words[0].is_empty() {
                    return Err(Errno::NOEXEC.into());
                }
                arguments[0] = std::mem::replace(&mut path, words[0].clone().into()).into();
                words.append(&mut arguments);
                arguments = words;
                file = open(&path)?;
                continue;
            }
            let kind =
                ProgramKind::inspect(&CString::new(link.as_os_str().as_bytes()).map_err(|_| Errno::INVAL)?);
            let executable = match kind {
                ProgramKind::Privileged => return Err(kernel_only(KernelOnly::Privileged)),
                ProgramKind::Foreign => return Err(kernel_only(KernelOnly::Foreign)),
                _ => open_loadable(&link).ok_or_else(|| kernel_only(KernelOnly::UnknownFormat))?,
            };
            let mut interpreter = None;
            if let Some(path) = executable.interpreter() {
                check_executable(path)?;
                interpreter = Some(open_loadable(path).ok_or(Errno::LIBBAD)?);
            }
            return Ok(Self {
                file,
                path: link.read_link().unwrap_or(path),
                name: name.into(),
                arguments,
                can_preload: kind == ProgramKind::Dynamic
                    && interpreter.as_ref().is_some_and(|loader| loader.defines(b"_rtld_global")),
                executable,
                interpreter,
            });
        }
        Err(Errno::LOOP.into())
    }

    /// Returns a path that leads to the executable, whatever has become of its name.
    pub(crate) fn link(&self) -> PathBuf {
        procfs::link_to(self.file.as_raw_fd())
    }

    pub(crate) fn into_executable(self) -> Executable {
        let file = report::keep(&self.file);
        let link = procfs::link_to(file.as_raw_fd());
        Executable { path: self.path, file, link, is_awaited: self.can_preload.into() }
    }

    /// Returns the first state of the main thread. glibc's loader will preload `library`.
    pub(crate) fn load(&self, space: &mut Space, library: &Path) -> Result<Context> {
        if self.executable.parse().kind() == ObjectKind::Executable {
            memory::shared().set_fixed(self.executable.addresses());
        }
        let stack = Stack(space.allocate_stack(self.stack_protection())?);
        let mut environment = runtime::own_environment();
        environment.retain(|entry| runtime::value_of(entry, SETTINGS_VARIABLE).is_none());
        let environment = environment.into_iter().map(runtime::reveal).collect();
        let surroundings = Surroundings { arguments: &self.arguments, environment, vdso: vdso::ADDRESS };
        if let Some(interpreter) = &self.interpreter
            && self.can_preload
        {
            let command: [&OsStr; _] = [
                interpreter.path.as_ref(),
                "--preload".as_ref(),
                library.as_ref(),
                "--argv0".as_ref(),
                &self.arguments[0],
                self.path.as_ref(),
            ];
            let arguments: Vec<_> =
                command.iter().map(OsString::from).chain(self.arguments[1..].iter().cloned()).collect();
            let interpreter = load_module(interpreter, &interpreter.path, space)?;
            return self.start(
                stack,
                Surroundings { arguments: &arguments, ..surroundings },
                interpreter,
                None,
            );
        }
        space.omit_library(&self.executable.path);
        let executable = load_module(&self.executable, &self.link(), space)?;
        let interpreter =
            self.interpreter.as_ref().map(|elf| load_module(elf, &elf.path, space)).transpose()?;
        self.start(stack, surroundings, executable, interpreter)
    }

    /// Loads the program for `scifs exec`, at addresses that the kernel chooses. Its stack is the part of this
    /// process's first stack below `stack_end`.
    pub(crate) fn load_anywhere(&self, stack_end: usize) -> Result<Loaded> {
        let map = &mut |mapping: Mapping| mapping.call().make();
        let executable = load_image(&self.executable, &self.link(), map)?;
        let interpreter = self.interpreter.as_ref().map(|elf| load_image(elf, &elf.path, map)).transpose()?;
        let surroundings = Surroundings {
            arguments: &self.arguments,
            environment: runtime::program_environment(),
            vdso: cpu::auxiliary_value(libc::AT_SYSINFO_EHDR) as usize,
        };
        let context = self.start(Stack(stack_end), surroundings, executable, interpreter)?;
        if self.stack_protection() & libc::PROT_EXEC != 0 {
            let protection = (self.stack_protection() | libc::PROT_GROWSDOWN) as usize;
            Call::new(libc::SYS_mprotect, &[stack_end - PAGE_BYTES, PAGE_BYTES, protection]).make()?;
        }
        let mut modules = vec![(self.path.clone(), executable.bias)];
        modules.extend(
            self.interpreter.iter().zip(interpreter).map(|(elf, image)| (elf.path.clone(), image.bias)),
        );
        Ok(Loaded { context, modules })
    }

    fn stack_protection(&self) -> i32 {
        WRITABLE | self.executable.segments(elf::PT_GNU_STACK).next().map_or(0, protection_of)
    }

    /// Fills the stack as the ABI describes.
    fn start(
        &self,
        mut stack: Stack,
        surroundings: Surroundings<'_>,
        executable: Image,
        interpreter: Option<Image>,
    ) -> Result<Context> {
        let Surroundings { arguments, environment, vdso } = surroundings;
        let name = stack.push_texts(&[self.name.clone().into()])?[0];
        let environment =
            stack.push_texts(&Vec::from_iter(environment.into_iter().map(OsString::from_vec)))?;
        let mut words = [vec![arguments.len()], stack.push_texts(arguments)?, environment].concat();

        let mut random = [0; 16];
        rustix::rand::getrandom(&mut random, rustix::rand::GetRandomFlags::empty())?;
        words.extend(procfs::inherited_entries(vdso));
        for (key, value) in [
            (libc::AT_PHDR, executable.segment_table),
            (libc::AT_PHENT, size_of::<Segment>()),
            (libc::AT_PHNUM, executable.segments),
            (libc::AT_BASE, interpreter.map_or(0, |image| image.bias)),
            (libc::AT_FLAGS, 0),
            (libc::AT_ENTRY, executable.entry),
            (libc::AT_SECURE, 0),
            (libc::AT_RANDOM, stack.push(&random)?),
            (libc::AT_PLATFORM, stack.push(b"x86_64\0")?),
            (libc::AT_EXECFN, name),
            (libc::AT_NULL, 0),
        ] {
            words.extend([key as usize, value]);
        }
        // The stack pointer must be a multiple of 16.
        words.resize(words.len().next_multiple_of(2), 0);
        stack.0 &= !15;
        Ok(Context::new(interpreter.unwrap_or(executable).entry, stack.push(words.as_bytes())?))
    }
}

/// Takes hold of a file, even if the user may only execute it.
pub(crate) fn open(path: &Path) -> Result<OwnedFd> {
    rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())
}

fn check_executable(path: &Path) -> Result<()> {
    if !FileType::from_raw_mode(rustix::fs::stat(path)?.st_mode).is_file() {
        return Err(Errno::ACCESS);
    }
    rustix::fs::accessat(CWD, path, Access::EXEC_OK, AtFlags::EACCESS)?;
    // Only the kernel knows whether somebody is still writing the file. Since Linux 6.8 it checks that before
    // it reads the arguments, on which this call then fails.
    let path = CString::new(path.as_os_str().as_bytes()).map_err(|_| Errno::INVAL)?;
    match Call::new(libc::SYS_execve, &[path.as_ptr() as usize, KERNEL_ADDRESS]).make() {
        Err(Errno::FAULT) => Ok(()),
        result => result.map(drop),
    }
}

/// Opens an ELF file if its segments can be mapped.
fn open_loadable(path: &Path) -> Option<Elf> {
    let elf = Elf::open(path)?;
    let is_valid = |segment: &Segment| {
        let address = segment.p_vaddr(LittleEndian);
        let bytes = segment.p_memsz(LittleEndian);
        address.checked_add(bytes).is_some_and(|end| end < HOME_GATE as u64)
            && segment.p_filesz(LittleEndian) <= bytes
            && address.wrapping_sub(segment.p_offset(LittleEndian)).is_multiple_of(PAGE_BYTES as u64)
    };
    let is_loadable = matches!(elf.parse().kind(), ObjectKind::Executable | ObjectKind::Dynamic)
        && elf.segments(elf::PT_LOAD).all(is_valid)
        && !elf.addresses().is_empty();
    is_loadable.then_some(elf)
}

fn load_module(elf: &Elf, path: &Path, space: &mut Space) -> Result<Image> {
    let image = load_image(elf, path, &mut |mapping| space.map(mapping))?;
    space.add_module(elf, image.start);
    Ok(image)
}

fn load_image(elf: &Elf, path: &Path, map: Mapper<'_>) -> Result<Image> {
    let linked = elf.addresses();
    let start = if elf.parse().kind() == ObjectKind::Executable {
        map(Mapping::anonymous(linked.len(), libc::PROT_NONE).at(linked.start))?
    } else {
        let alignments = elf.segments(elf::PT_LOAD).map(|segment| segment.p_align(LittleEndian) as usize);
        let alignment = alignments.filter(|bytes| bytes.is_power_of_two()).fold(PAGE_BYTES, usize::max);
        let room = Mapping::anonymous(linked.len() + alignment - PAGE_BYTES, libc::PROT_NONE);
        map(room)?.next_multiple_of(alignment)
    };
    let bias = start.wrapping_sub(linked.start);
    let header = elf.parse().elf_header();
    let mut image = Image {
        start,
        bias,
        entry: bias.wrapping_add(header.e_entry(LittleEndian) as usize),
        segment_table: 0,
        segments: header.e_phnum(LittleEndian).into(),
    };
    let file = File::open(path).map_err(|_| Errno::ACCESS)?;
    for segment in elf.segments(elf::PT_LOAD) {
        let address = bias.wrapping_add(segment.p_vaddr(LittleEndian) as usize);
        load_segment(segment, address, &file, map)?;
        let table_offset = header.e_phoff(LittleEndian).wrapping_sub(segment.p_offset(LittleEndian));
        if table_offset < segment.p_filesz(LittleEndian) {
            image.segment_table = address + table_offset as usize;
        }
    }
    Ok(image)
}

fn load_segment(segment: &Segment, address: usize, file: &File, map: Mapper<'_>) -> Result<()> {
    let protection = protection_of(segment);
    let data_end = address + segment.p_filesz(LittleEndian) as usize;
    let end = address + segment.p_memsz(LittleEndian) as usize;
    let mut next = address - address % PAGE_BYTES;
    if data_end > address {
        map(Mapping {
            address: next,
            bytes: data_end - next,
            protection,
            flags: libc::MAP_PRIVATE | libc::MAP_FIXED,
            file: file.as_raw_fd() as usize,
            offset: segment.p_offset(LittleEndian) as usize - address % PAGE_BYTES,
        })?;
        next = data_end.next_multiple_of(PAGE_BYTES);
        // The zeroed variables begin in the middle of the file's last page.
        if end > data_end && protection & libc::PROT_WRITE != 0 {
            memory::write(data_end, &[0_u8; PAGE_BYTES][..next - data_end])?;
        }
    }
    if end > next {
        map(Mapping::anonymous(end - next, protection).at(next))?;
    }
    Ok(())
}

/// Returns the interpreter of a script and its argument, if it has one.
fn script_command(path: &Path) -> io::Result<Option<Vec<OsString>>> {
    let mut start = Vec::new();
    File::open(path)?.take(SCRIPT_LINE_BYTES_MAX).read_to_end(&mut start)?;
    let Some(text) = start.strip_prefix(b"#!") else { return Ok(None) };
    let line = text.split(|byte| *byte == b'\n').next().unwrap_or_default().trim_ascii();
    Ok(Some(
        line.splitn(2, u8::is_ascii_whitespace)
            .map(|word| OsStr::from_bytes(word.trim_ascii()).into())
            .collect(),
    ))
}

/// The main thread's stack pointer.
struct Stack(usize);

impl Stack {
    fn push(&mut self, bytes: &[u8]) -> Result<usize> {
        self.0 -= bytes.len();
        if Role::current() == Role::Exec {
            // No handler catches a fault yet. The kernel grows the stack for this store, or fails with EFAULT.
            Call::new(libc::SYS_time, &[self.0 - size_of::<libc::time_t>()]).make()?;
        }
        memory::write(self.0, bytes).map(|()| self.0)
    }

    /// Returns the addresses of the strings, followed by a null pointer.
    fn push_texts(&mut self, texts: &[OsString]) -> Result<Vec<usize>> {
        let mut pointers = vec![0; texts.len() + 1];
        for (pointer, text) in pointers.iter_mut().zip(texts).rev() {
            *pointer = self.push(&[text.as_bytes(), &[0]].concat())?;
        }
        Ok(pointers)
    }
}
