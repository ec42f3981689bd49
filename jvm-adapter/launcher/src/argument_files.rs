//! Expands the `@file` arguments of `java`, for hosts that do not have those files. java(1) gives the syntax.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use scifs_jobs::{IoContext, JobError};

use crate::arguments::OPTIONS_WITH_VALUE;

const DISABLE: &str = "--disable-@files";

/// Returns arguments with the same meaning that name no argument file.
pub(crate) fn expand(arguments: &[OsString]) -> Result<Vec<OsString>, JobError> {
    let mut expanded = Vec::new();
    for argument in arguments {
        match argument.as_bytes() {
            [b'@', path @ ..] if !path.is_empty() && path[0] != b'@' && expands_next(&expanded) => {
                let path = OsStr::from_bytes(path);
                for mut word in split(&fs::read(path).context("read the argument file", path)?) {
                    // Files do not nest, so this character must now be escaped.
                    if word.starts_with(b"@") && expands_next(&expanded) {
                        word.insert(0, b'@');
                    }
                    expanded.push(OsString::from_vec(word));
                }
            }
            _ => expanded.push(argument.clone()),
        }
    }
    Ok(expanded)
}

/// Returns the number of expanded arguments that precede the main class, jar or module.
pub(crate) fn count_options(arguments: &[OsString]) -> usize {
    (1..=arguments.len()).take_while(|count| expands_next(&arguments[..*count])).count()
}

/// Returns whether the argument after these is still one of `java`, and not of the program.
fn expands_next(arguments: &[OsString]) -> bool {
    let mut arguments = arguments.iter().map(|argument| argument.to_string_lossy());
    while let Some(argument) = arguments.next() {
        if !argument.starts_with('-') || argument.starts_with("--module=") || argument == DISABLE {
            return false;
        }
        if OPTIONS_WITH_VALUE.contains(&&*argument) {
            arguments.next();
        }
    }
    true
}

fn split(text: &[u8]) -> Vec<Vec<u8>> {
    let mut words = Vec::new();
    let mut word: Option<Vec<u8>> = None;
    let mut quote = None;
    let mut bytes = text.iter().copied().peekable();
    while let Some(byte) = bytes.next() {
        match (byte, quote) {
            (b'\n' | b'\r', _) | (b' ' | b'\t' | b'\x0c', None) => {
                words.extend(word.take());
                quote = None;
            }
            (b'#', None) => {
                // java also discards the start of a word in which a comment begins.
                word = None;
                while bytes.next_if(|byte| !matches!(byte, b'\n' | b'\r')).is_some() {}
            }
            (b'"' | b'\'', None) => {
                word.get_or_insert_default();
                quote = Some(byte);
            }
            (_, Some(opening)) if byte == opening => quote = None,
            (b'\\', Some(_)) => match bytes.next() {
                Some(b'\n' | b'\r') | None => while bytes.next_if(u8::is_ascii_whitespace).is_some() {},
                Some(escaped) => word.get_or_insert_default().push(unescape(escaped)),
            },
            _ => word.get_or_insert_default().push(byte),
        }
    }
    words.extend(word.filter(|last| !last.is_empty()));
    words
}

fn unescape(byte: u8) -> u8 {
    match byte {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'f' => b'\x0c',
        _ => byte,
    }
}
