//! Does the work of execve(2): loads the dynamic loader, which then maps the program and its libraries.

use std::ffi::{CString, OsStr, OsString};
use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use object::read::elf::{FileHeader, ProgramHeader};
use object::{LittleEndian, Object, ObjectKind, ObjectSegment, elf};
use rustix::fs::Access;
use rustix::io::{Errno, Result};
use scifs_client::program::ProgramKind;
use scifs_omp_abi::{PAGE_BYTES, SETTINGS_VARIABLE};
use zerocopy::IntoBytes;

use crate::cpu::Context;
use crate::elf::Elf;
use crate::report;
use crate::space::{Mapping, Space, WRITABLE};
use crate::{memory, procfs};

pub(crate) const OWN_EXECUTABLE: &str = "/proc/self/exe";
/// The kernel's limits on the first line of a script, and on scripts that interpret each other.
const SCRIPT_LINE_BYTES_MAX: u64 = 256;
const SCRIPTS_MAX: usize = 5;

#[derive(Debug)]
pub(crate) struct Program {
    pub(crate) path: PathBuf,
    arguments: Vec<OsString>,
    executable: Elf,
    interpreter: Elf,
}

impl Program {
    /// Finds the executable that runs a file. Fails as execve(2) would, and ends the job if only the kernel
    /// could run it.
    pub(crate) fn resolve(path: &Path, mut arguments: Vec<OsString>) -> Result<Self> {
        let mut path = path.to_owned();
        arguments.resize(arguments.len().max(1), OsString::new());
        for _ in 0..SCRIPTS_MAX {
            rustix::fs::access(&path, Access::EXEC_OK)?;
            if let Some(mut words) = script_command(&path)? {
                arguments[0] = std::mem::replace(&mut path, words[0].clone().into()).into();
                words.append(&mut arguments);
                arguments = words;
                continue;
            }
            check_kind(&path)?;
            let executable = Elf::open(&path).ok_or(Errno::NOEXEC)?;
            let interpreter = executable.interpreter().and_then(Elf::open).ok_or(Errno::NOENT)?;
            return Ok(Self { path: executable.path.clone(), arguments, executable, interpreter });
        }
        Err(Errno::LOOP)
    }

    /// Returns the first state of the main thread. The loader will preload `library`.
    pub(crate) fn load(&self, space: &mut Space, library: &Path) -> Result<Context> {
        if self.executable.parse().kind() == ObjectKind::Executable {
            memory::shared().map_fixed(self.executable.addresses());
        }
        let mut stack = Stack(space.allocate_stack(WRITABLE)?);
        let base = self.load_interpreter(space)?;

        let command: [&OsStr; _] = [
            self.interpreter.path.as_ref(),
            "--preload".as_ref(),
            library.as_ref(),
            "--argv0".as_ref(),
            &self.arguments[0],
            self.path.as_ref(),
        ];
        let arguments: Vec<_> =
            command.iter().map(OsString::from).chain(self.arguments[1..].iter().cloned()).collect();
        let environment: Vec<_> = std::env::vars_os()
            .filter(|(name, _)| name != SETTINGS_VARIABLE)
            .map(|(name, value)| [name, value].join("=".as_ref()))
            .collect();
        let environment = stack.push_texts(&environment)?;
        let mut words = [vec![arguments.len()], stack.push_texts(&arguments)?, environment].concat();

        let mut random = [0; 16];
        rustix::rand::getrandom(&mut random, rustix::rand::GetRandomFlags::empty())?;
        let header = self.interpreter.parse().elf_header();
        let entry = base + header.e_entry(LittleEndian) as usize;
        words.extend(procfs::inherited_entries());
        for (key, value) in [
            (libc::AT_PHDR, base + header.e_phoff(LittleEndian) as usize),
            (libc::AT_PHENT, header.e_phentsize(LittleEndian).into()),
            (libc::AT_PHNUM, header.e_phnum(LittleEndian).into()),
            (libc::AT_ENTRY, entry),
            (libc::AT_SECURE, 0),
            (libc::AT_RANDOM, stack.push(&random)?),
            (libc::AT_PLATFORM, stack.push(b"x86_64\0")?),
            (libc::AT_EXECFN, words[command.len()]),
            (libc::AT_NULL, 0),
        ] {
            words.extend([key as usize, value]);
        }
        // The stack pointer must be a multiple of 16.
        words.resize(words.len().next_multiple_of(2), 0);
        stack.0 &= !15;
        Ok(Context::new(entry, stack.push(words.as_bytes())?))
    }

    fn load_interpreter(&self, space: &mut Space) -> Result<usize> {
        let base = space.map(Mapping::anonymous(self.interpreter.addresses().end, WRITABLE))?;
        space.add_module(&self.interpreter, base);
        for segment in self.interpreter.parse().segments() {
            let start = base + segment.address() as usize;
            memory::write(start, segment.data().map_err(|_| Errno::NOEXEC)?)?;
            if segment.elf_program_header().p_flags(LittleEndian) & elf::PF_X != 0 {
                let pages = start - start % PAGE_BYTES
                    ..(start + segment.size() as usize).next_multiple_of(PAGE_BYTES);
                space.protect(pages, libc::PROT_READ | libc::PROT_EXEC)?;
            }
        }
        Ok(base)
    }
}

/// Returns the interpreter of a script and its argument, if it has one.
fn script_command(path: &Path) -> Result<Option<Vec<OsString>>> {
    let mut start = Vec::new();
    File::open(path)
        .and_then(|file| file.take(SCRIPT_LINE_BYTES_MAX).read_to_end(&mut start))
        .map_err(|_| Errno::ACCESS)?;
    let Some(text) = start.strip_prefix(b"#!") else { return Ok(None) };
    let line = text.split(|byte| *byte == b'\n').next().unwrap_or_default().trim_ascii();
    Ok(Some(
        line.splitn(2, u8::is_ascii_whitespace)
            .map(|word| OsStr::from_bytes(word.trim_ascii()).into())
            .collect(),
    ))
}

fn check_kind(path: &Path) -> Result<()> {
    let problem =
        match ProgramKind::inspect(&CString::new(path.as_os_str().as_bytes()).map_err(|_| Errno::INVAL)?) {
            ProgramKind::Dynamic => return Ok(()),
            ProgramKind::Unknown => return Err(Errno::NOEXEC),
            ProgramKind::Static => "is statically linked; link it without -static",
            ProgramKind::Go | ProgramKind::Musl => {
                "does not use glibc for its threads; build it with GCC and glibc"
            }
            ProgramKind::Privileged => "needs privileges; use a copy without set-ID bits and capabilities",
            ProgramKind::Foreign => "is not a program for x86-64; compile it for that",
        };
    report::fail(format!("{} {problem}", path.display()))
}

/// The main thread's stack pointer.
struct Stack(usize);

impl Stack {
    fn push(&mut self, bytes: &[u8]) -> Result<usize> {
        self.0 -= bytes.len();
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
