//! Interprets an entry of the heap's type table. `HeapType.java` writes those of Java programs.

use std::ops::Range;

use scifs_command::text::printable;
use scifs_heap::{DescribedType, Elements, HEADER_BYTES};

/// How the name of every type of a Java program starts.
pub(super) const JAVA_PREFIX: &str = "java ";
/// The first type that the JVMs of a job define.
pub(super) const CHANGE_LOG_PREFIX: &str = "java CHANGE_LOG ";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Instance,
    Statics,
    /// Stands for an object of which each JVM has its own. Its elements say which.
    Symbol,
    RawMemory,
    ChangeLog,
    /// The type of a program in another language.
    Foreign,
}

#[derive(Debug)]
pub(super) struct Field {
    pub(super) name: String,
    pub(super) bytes: Range<usize>,
}

/// All offsets count from the start of an object.
#[derive(Debug)]
pub(super) struct Class {
    pub(super) name: String,
    pub(super) role: Role,
    pub(super) fields: Vec<Field>,
    pub(super) elements_start: usize,
    /// `None` unless this is an array.
    pub(super) element_bytes: Option<usize>,
}

impl Class {
    pub(super) fn new(of: &DescribedType) -> Self {
        let mut lines = of.description.lines();
        let described = lines.next();
        let (role, name) = match of.name.splitn(4, ' ').collect::<Vec<_>>()[..] {
            ["java", "INSTANCE" | "ARRAY" | "PAGED_ARRAY" | "LARGE_ARRAY", _, key] => {
                (Role::Instance, described.unwrap_or(key))
            }
            ["java", "STATICS", _, key] => (Role::Statics, key),
            ["java", "LATIN1" | "UTF16" | "INTERNED_LATIN1" | "INTERNED_UTF16", ..] => {
                (Role::Instance, "java.lang.String")
            }
            ["java", "SYMBOL", ..] => (Role::Symbol, "JDK constant"),
            ["java", "RECIPE", ..] => (Role::Instance, "method handle"),
            ["java", "STUB" | "VOUCHER", ..] => (Role::Instance, "JVM-internal object"),
            ["java", "MEMORY", ..] => (Role::RawMemory, ""),
            ["java", "CHANGE_LOG", ..] => (Role::ChangeLog, ""),
            _ => (Role::Foreign, of.name.as_str()),
        };
        // The rest of the name of a lambda's class differs between JVMs.
        let name = match name.split_once("$$Lambda") {
            Some((host, _)) => format!("{host}$$Lambda"),
            None => name.into(),
        };
        let element_bytes = match of.layout.elements {
            Elements::None => None,
            Elements::References => Some(size_of::<u64>()),
            Elements::Bytes(bytes) => Some(bytes.into()),
        };
        Self {
            name: printable(&name),
            role,
            fields: lines.filter_map(parse_field).collect(),
            elements_start: HEADER_BYTES + of.layout.size as usize,
            element_bytes,
        }
    }

    /// Names a symbol after the object that it stands for, which matters for its monitor.
    pub(super) fn name_symbol(&mut self, symbol: &str) {
        self.name = match symbol.strip_prefix("class ") {
            Some(key) => printable(&format!("{key}.class")),
            None => printable(symbol),
        };
    }
}

fn parse_field(line: &str) -> Option<Field> {
    let mut words = line.splitn(3, ' ');
    let offset = words.next()?.parse::<u32>().ok()? as usize;
    let bytes = words.next()?.parse::<u8>().ok()?;
    Some(Field { name: printable(words.next()?), bytes: offset..offset + usize::from(bytes) })
}
