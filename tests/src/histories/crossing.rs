//! All nodes change the same cached directories at once. Each kernel then holds their locks while its node
//! waits for the leases of the others, which must not deadlock.

use std::path::Path;
use std::sync::Barrier;
use std::{fs, io, thread};

use super::{Config, Error};

/// Neighbouring nodes rename between these directories in opposite directions.
const SIDES: [&str; 2] = ["left", "right"];

/// The names that one node changes.
struct Names {
    made: String,
    source: String,
    target: String,
}

impl Names {
    fn change(&self, root: &Path, begins_with_mkdir: bool) -> io::Result<()> {
        let mkdir = || fs::create_dir(root.join(&self.made));
        let rename = || fs::rename(root.join(&self.source), root.join(&self.target));
        if begins_with_mkdir { mkdir().and_then(|()| rename()) } else { rename().and_then(|()| mkdir()) }
    }
}

/// Runs one round in a fresh directory. A deadlock appears as a hang or as EIO.
pub fn run(config: &Config, round: usize) -> Result<(), Error> {
    let directory = format!("crossing-{round}");
    for side in SIDES {
        fs::create_dir_all(config.dirs[0].join(&directory).join(side))?;
    }
    let mut all = Vec::new();
    for node in 0..config.dirs.len() {
        let names = Names {
            made: format!("{directory}/{}/made-{node}", SIDES[0]),
            source: format!("{directory}/{}/moved-{node}", SIDES[node % 2]),
            target: format!("{directory}/{}/moved-{node}", SIDES[(node + 1) % 2]),
        };
        fs::create_dir(config.dirs[0].join(&names.source))?;
        all.push(names);
    }
    for _ in 0..config.warm_passes {
        verify(config, &directory, &all, false)?;
        thread::sleep(config.pause);
    }

    let start = &Barrier::new(all.len());
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for (node, names) in all.iter().enumerate() {
            // Only the first change meets warm caches, so the rounds go through all combinations of them.
            let begins_with_mkdir = (round >> (node % 2)) & 1 == 0;
            threads.push(scope.spawn(move || {
                start.wait();
                let result = names.change(&config.dirs[node], begins_with_mkdir);
                result.map_err(|error| Error::Call { operation: "mkdir or rename".into(), node, error })
            }));
        }
        threads.into_iter().try_for_each(|thread| thread.join().expect("a change does not panic"))
    })?;
    verify(config, &directory, &all, true)
}

/// Looks up every name on every node.
fn verify(config: &Config, directory: &str, all: &[Names], is_changed: bool) -> Result<(), Error> {
    for root in &config.dirs {
        for Names { made, source, target } in all {
            for (name, must_exist) in [(made, is_changed), (source, !is_changed), (target, is_changed)] {
                let path = root.join(name);
                if path.try_exists()? != must_exist {
                    let reason =
                        format!("{} {}", path.display(), if must_exist { "is missing" } else { "exists" });
                    return Err(Error::NotLinearizable { directory: directory.into(), reason });
                }
            }
        }
    }
    Ok(())
}
