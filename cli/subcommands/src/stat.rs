//! `scifs stat`: shows a file's cluster-wide state. It reads only extended attributes, so it also works in
//! containers without access to the control socket.

use std::fmt::Write;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use serde_json::{Map, Value, json};

use scifs_command::text::bytes;
use scifs_command::{CliError, CommandError, print};
use scifs_control::exit::Exit;
use scifs_control::mounts;

/// Show a file's address, consistency, homes, replicas and pages
#[derive(Debug, clap::Args)]
pub struct Args {
    /// A file on a SciFS mount
    file: PathBuf,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum StatError {
    #[error("{path}: {source}")]
    File { path: PathBuf, source: io::Error },
    #[error("{path} is not on a SciFS mount")]
    NotScifs { path: PathBuf },
    #[error("cannot read attribute {name} of {path}: {source}")]
    Attribute { path: PathBuf, name: &'static str, source: io::Error },
}

impl CommandError for StatError {
    fn exit(&self) -> Exit {
        match self {
            Self::File { .. } | Self::NotScifs { .. } => Exit::Usage,
            Self::Attribute { .. } => Exit::Failed,
        }
    }
}

/// Output keys and the extended attributes that they come from.
const ATTRIBUTES: [(&str, &str); 7] = [
    ("address", "user.scifs.address"),
    ("consistency", "user.scifs.consistency"),
    ("home", "user.scifs.home"),
    ("replicas", "user.scifs.replicas"),
    ("rollback", "user.scifs.rollback"),
    ("stats", "user.scifs.stats"),
    ("torn", "user.scifs.torn"),
];

/// The kernel's limit on the size of an attribute value.
const VALUE_BYTES_MAX: usize = 64 * 1024;

pub(crate) fn run(args: &Args) -> Result<(), CliError> {
    let info = read_info(&args.file)?;
    print(&if args.json { format!("{info:#}") } else { table(&info) });
    Ok(())
}

fn read_info(path: &Path) -> Result<Value, StatError> {
    let file = |source| StatError::File { path: path.into(), source };
    let metadata = std::fs::metadata(path).map_err(file)?;
    let mounted = mounts::containing(&path.canonicalize().map_err(file)?).map_err(file)?;
    let mounted = mounted.ok_or_else(|| StatError::NotScifs { path: path.into() })?;
    let mut info = Map::new();
    info.insert("path".into(), path.to_string_lossy().into());
    info.insert("mountpoint".into(), mounted.mountpoint.to_string_lossy().into());
    info.insert("inode".into(), metadata.ino().into());
    info.insert("size_bytes".into(), metadata.len().into());
    let applies = |key: &str| {
        metadata.is_file() || metadata.is_dir() && matches!(key, "consistency" | "replicas" | "rollback")
    };
    for (key, name) in ATTRIBUTES.into_iter().filter(|(key, _)| applies(key)) {
        match attribute(path, name) {
            Ok(text) => {
                info.insert(key.into(), value(key, &text));
            }
            Err(Errno::NODATA | Errno::NOTSUP) => {
                info.insert(key.into(), Value::Null);
            }
            Err(errno) => {
                return Err(StatError::Attribute { path: path.into(), name, source: errno.into() });
            }
        }
    }
    if let Some(pages) = info.get("stats").map(|stats| stats["unavailable_pages"].clone()) {
        info.insert("unavailable_pages".into(), pages);
    }
    Ok(Value::Object(info))
}

/// Reads an extended attribute as text.
pub(crate) fn attribute(path: &Path, name: &str) -> Result<String, Errno> {
    let mut bytes = vec![0; VALUE_BYTES_MAX];
    let length = rustix::fs::getxattr(path, name, &mut bytes)?;
    bytes.truncate(length);
    Ok(String::from_utf8_lossy(&bytes).trim_end_matches(['\0', '\n']).to_owned())
}

/// Parses an attribute as JSON if possible. Addresses stay strings, since JSON parsers round large numbers.
fn value(key: &str, text: &str) -> Value {
    match key {
        "address" | "consistency" | "rollback" => text.into(),
        "torn" => (text == "1").into(),
        _ => serde_json::from_str(text).unwrap_or_else(|_| json!(text)),
    }
}

fn table(info: &Value) -> String {
    let mut text = String::new();
    let mut line = |name: &str, value: String| {
        // Writing to a String cannot fail.
        let _ = writeln!(text, "{name:<16} {value}");
    };
    line("file", plain(&info["path"]));
    line("inode", info["inode"].to_string());
    line("size", bytes(info["size_bytes"].as_u64().unwrap_or_default()));
    for (key, _) in ATTRIBUTES {
        match &info[key] {
            Value::Null => {}
            Value::Object(fields) => {
                for (name, value) in fields {
                    match value {
                        Value::Object(nodes) if name == "nodes" => {
                            for (node, value) in nodes.iter() {
                                line(&format!("on {node}"), plain(value));
                            }
                        }
                        // Omit empty lists, such as that of unresponsive nodes.
                        Value::Array(items) if items.is_empty() => {}
                        value => line(&name.replace('_', " "), plain(value)),
                    }
                }
            }
            // An untouched file has no home nodes; print a dash.
            value => {
                let text = plain(value);
                line(key, if text.is_empty() { "-".into() } else { text });
            }
        }
    }
    text
}

/// Formats a JSON value without quotes or brackets.
fn plain(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(plain).collect::<Vec<_>>().join(", "),
        Value::Object(fields) => fields
            .iter()
            .map(|(name, value)| format!("{name} {}", plain(value)))
            .collect::<Vec<_>>()
            .join(", "),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_missing_files_and_other_file_systems() {
        let executable = std::env::current_exe().unwrap();
        assert!(matches!(read_info(&executable), Err(StatError::NotScifs { .. })));
        let error = read_info(Path::new("/nonexistent/file")).unwrap_err();
        assert!(error.to_string().contains("/nonexistent/file") && error.exit() == Exit::Usage);
    }

    #[test]
    fn formats_attributes_as_a_table() {
        let info = json!({
            "path": "/dsm/a", "inode": 7, "size_bytes": 1u64 << 40, "home": null,
            "address": value("address", "0x200000000000"),
            "stats": value("stats", r#"{"pages": {"exclusive": 1, "shared": 2}, "homes": ["ant", "bee"], "nodes": {"ant": {"home": 3}}, "silent": []}"#),
            "replicas": value("replicas", "0"), "consistency": value("consistency", "strict"),
        });
        let text = table(&info);
        for expected in
            ["1.0 TiB", "0x200000000000", "exclusive 1, shared 2", "ant, bee", "strict", "replicas         0"]
        {
            assert!(text.contains(expected), "{expected}: {text}");
        }
        assert!(text.contains("on ant           home 3") && !text.contains("silent"), "{text}");
    }
}
