//! `toucher file|vm FILE`: accesses a file as requested on stdin. Acts as the application in fault-injection
//! tests.

use std::process::ExitCode;

use clap::ValueEnum;
use scifs_tests::shared::map_mode::MapMode;

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    let mode = arguments.next().and_then(|name| MapMode::from_str(&name, false).ok());
    let (Some(mode), Some(path)) = (mode, arguments.next()) else {
        eprintln!("usage: toucher file|vm FILE < requests");
        return ExitCode::from(2);
    };
    match scifs_tests::toucher::serve(mode, path.as_ref()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("toucher: {error}");
            ExitCode::FAILURE
        }
    }
}
