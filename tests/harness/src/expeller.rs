//! A process that runs `scifs expel` for a sandbox.
//!
//! The test cannot start that command itself. Its child would close the test's files on exec, and each close
//! may wait for the very node that is to be expelled. This process is started before the test has opened any.

use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use crate::ChildGuard;

/// Answers each name with a line, which is empty on success. The argument is the `scifs` binary.
const SCRIPT: &str = r#"
while read -r node; do
    if error=$("$1" expel "$node" 2>&1 </dev/null); then echo; else echo "status $?:" $error; fi
done
"#;

#[derive(Debug)]
pub(crate) struct Expeller(ChildGuard);

impl Expeller {
    pub(crate) fn start(scifs: &Path, failpoint_dir: &Path) -> io::Result<Self> {
        let mut shell = Command::new("sh");
        shell.args(["-fc", SCRIPT, "expeller"]).arg(scifs).env("SCIFS_FAILPOINT_DIR", failpoint_dir);
        shell.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        Ok(Self(ChildGuard(shell.spawn()?)))
    }

    pub(crate) fn expel(&mut self, node: &str) -> io::Result<()> {
        let ChildGuard(shell) = &mut self.0;
        writeln!(shell.stdin.as_mut().expect("stdin is piped"), "{node}")?;
        let mut answer = String::new();
        BufReader::new(shell.stdout.as_mut().expect("stdout is piped")).read_line(&mut answer)?;
        match answer.as_str() {
            "\n" => Ok(()),
            "" => Err(io::ErrorKind::UnexpectedEof.into()),
            error => Err(io::Error::other(error.trim_end())),
        }
    }
}
