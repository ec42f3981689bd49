//! The `wheel` step: an ordinary user installs the wheel, and uses it alone and under Ray and Dask.

use super::tally::{Tally, count};
use super::{Scale, mounts};
use crate::error::{Context, Error};
use crate::python::Venv;
use crate::setup::{self, Capability};
use crate::{paths, wheel};

pub(super) fn wheel(_: Scale) -> Result<Tally, Error> {
    setup::ensure(&[Capability::Namespaces])?;
    let dependencies = Venv::ensure()?.download()?;
    let out = tempfile::tempdir().context(|| "create a temporary directory".into())?;
    let wheel = wheel::build("dev", &paths::debug(), "This wheel is only for tests.", out.path())?;
    let script = paths::workspace().join("tests/wheel/run.sh");
    count(mounts::with_timeout(&script).arg(wheel).arg(dependencies))
}
