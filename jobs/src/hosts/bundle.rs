//! The files of this installation, and this side of the dialogue with `bootstrap.sh` that copies them.

use std::fs;
use std::io::Write;
use std::sync::OnceLock;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use scifs_command::{installed, text};
use scifs_control::tools::SELF_EXE;

use super::checks::System;
use super::ssh::Connection;
use crate::error::{IoContext, JobError};
use crate::text::complain;

const SCRIPT: &str = include_str!("bootstrap.sh");
const CHUNK_BYTES: usize = 256 << 10;
const OTHER_CACHE: &str = "export XDG_CACHE_HOME=DIR at the top of its ~/.bashrc";

pub(super) struct Bundle {
    /// The names and contents. They are read only once, so that the version describes exactly what is sent.
    files: Vec<(&'static str, Vec<u8>)>,
    version: String,
    /// Appears with the first copy, and counts the bytes for all hosts.
    bar: OnceLock<ProgressBar>,
}

impl Bundle {
    pub(super) fn read() -> Result<Self, JobError> {
        let mut files = vec![("scifs", fs::read(SELF_EXE).context("read", SELF_EXE)?)];
        for part in installed::PARTS {
            // A command that needs a missing part says so itself.
            if let Ok(path) = part.find() {
                files.push((part.name, fs::read(&path).context("read", &path)?));
            }
        }
        let contents: Vec<_> = files.iter().map(|(_, bytes)| bytes.as_slice()).collect();
        let version = format!("{}-{:016x}", env!("CARGO_PKG_VERSION"), installed::fingerprint(&contents));
        Ok(Self { files, version, bar: OnceLock::new() })
    }

    fn bytes(&self) -> u64 {
        self.files.iter().map(|(_, bytes)| bytes.len() as u64).sum()
    }

    /// Returns the input for the host's shell.
    pub(super) fn script(&self) -> String {
        let sizes: Vec<_> =
            self.files.iter().map(|(name, bytes)| format!("{name} {}", bytes.len())).collect();
        format!("{SCRIPT}\nbootstrap {} {} {}\n", self.version, self.bytes(), sizes.join(" "))
    }

    /// Answers the script, from its first line until it starts the helper.
    pub(super) fn install(
        &self,
        host: &str,
        connection: &mut Connection,
        greeting: &str,
    ) -> Result<(), String> {
        System::parse(greeting.trim_start_matches("system "))?.check()?;
        connection.send_text("\n");
        loop {
            let line = connection.receive().map_err(|silence| silence.to_string())?;
            match line.split_once(' ').unwrap_or((&line, "")) {
                ("starting", _) => return Ok(()),
                ("send", name) => self.send(host, connection, name),
                ("unwritable", cache) => {
                    return Err(format!(
                        "cannot copy SciFS into {cache} ({}); make room for {} there, or {OTHER_CACHE}",
                        connection.last_words(),
                        text::bytes(self.bytes())
                    ));
                }
                ("noexec", cache) => {
                    return Err(format!(
                        "{cache} is on a file system that is mounted noexec; choose a directory on another \
                         one, and {OTHER_CACHE}"
                    ));
                }
                ("foreign", cache) => {
                    return Err(format!(
                        "another user could change {cache}; remove it and make its parents private, or \
                         {OTHER_CACHE}"
                    ));
                }
                _ => return Err(format!("its shell has given the unexpected answer {line:?}")),
            }
        }
    }

    fn send(&self, host: &str, connection: &Connection, name: &str) {
        let Some(index) = self.files.iter().position(|(known, _)| *known == name) else { return };
        let bar = self.bar.get_or_init(new_bar);
        if index == 0 {
            bar.inc_length(self.bytes());
            if bar.is_hidden() {
                complain(&format!("copying SciFS to {host} ({}, first run only)", text::bytes(self.bytes())));
            }
        }
        for chunk in self.files[index].1.chunks(CHUNK_BYTES) {
            // The script's next line, or the end of the connection, gives the reason.
            if connection.input().write_all(chunk).is_err() {
                return;
            }
            bar.inc(chunk.len() as u64);
        }
    }
}

fn new_bar() -> ProgressBar {
    let bar = ProgressBar::new(0).with_finish(ProgressFinish::AndClear);
    if let Ok(style) =
        ProgressStyle::with_template("copying SciFS (first run only) [{wide_bar}] {bytes}/{total_bytes}")
    {
        bar.set_style(style);
    }
    bar
}
