"""The build backend: maturin's, but its wheels also have the scifs command and its libraries.

maturin builds only one crate. These settings (pip's --config-settings) change what is added:

    products=DIR     take the command and the libraries from DIR, instead of compiling a release build
    jars=FILE:FILE   include these jars of the JVM adapter, without which scifs java does not work
    licences=FILE    include the licences of the crates, for a wheel that will be distributed
"""

import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import maturin

Settings = Mapping[str, Any] | None

# The place of each product in the wheel's data. An installer puts `scripts` into PREFIX/bin and `data` into
# PREFIX, which is where control/command/src/installed.rs looks.
PLACES = {
    "scifs": "scripts",
    "libscifs_preload.so": "data/lib/scifs",
    "libscifs.so": "data/lib/scifs",
    "libscifs_jvm.so": "data/lib/scifs",
    "libscifs_nbd.so": "data/lib/scifs",
    "libscifs_spread_preload.so": "data/lib/scifs",
    "scifs-spread-rank": "data/lib/scifs",
}
JAR_PLACE = "data/share/java"

os.environ["MATURIN_NO_MISSING_BUILD_BACKEND_WARNING"] = "1"

prepare_metadata_for_build_wheel = maturin.prepare_metadata_for_build_wheel
prepare_metadata_for_build_editable = maturin.prepare_metadata_for_build_wheel


class UnsupportedOperation(Exception):
    """The exception that PEP 517 specifies for a backend without source distributions."""


def build_sdist(sdist_directory: str, config_settings: Settings = None) -> str:
    raise UnsupportedOperation("the package needs the whole repository; build a wheel from a clone")


def build_wheel(
    wheel_directory: str, config_settings: Settings = None, metadata_directory: str | None = None
) -> str:
    products = _products(config_settings or {})
    name = maturin.build_wheel(wheel_directory, config_settings, metadata_directory)
    return _complete(Path(wheel_directory, name), products, config_settings or {})


def build_editable(
    wheel_directory: str, config_settings: Settings = None, metadata_directory: str | None = None
) -> str:
    products = _products(config_settings or {})
    name = maturin.build_editable(wheel_directory, config_settings, metadata_directory)
    return _complete(Path(wheel_directory, name), products, config_settings or {})


def _products(settings: Mapping[str, Any]) -> dict[str, Path]:
    if directory := settings.get("products"):
        return {name: Path(directory, name) for name in PLACES}
    if not shutil.which("cargo"):
        sys.exit("cannot find cargo; install Rust with rustup, or install the wheel of cargo xtask package")
    command = ["cargo", "build", "--locked", "--release", "-pscifs-cli", "-pscifs-preload", "-pscifs-c"]
    command += ["-pscifs-jvm", "-pscifs-nbd", "-pscifs-spread-preload", "-pscifs-spread-rank"]
    output = subprocess.check_output([*command, "--message-format=json-render-diagnostics"], text=True)
    # Only Cargo knows its target directory.
    messages = (json.loads(line) for line in output.splitlines() if line.startswith("{"))
    built = {Path(path).name: Path(path) for message in messages for path in message.get("filenames", [])}
    return {name: built[name] for name in PLACES}


def _complete(wheel: Path, products: Mapping[str, Path], settings: Mapping[str, Any]) -> str:
    """Replace a wheel with one that has the products, and return its name."""
    with tempfile.TemporaryDirectory() as work:
        subprocess.run([sys.executable, "-m", "wheel", "unpack", "--dest", work, wheel], check=True)
        (tree,) = Path(work).iterdir()
        data = tree / f"{tree.name}.data"
        for name, source in products.items():
            destination = data / PLACES[name] / name
            destination.parent.mkdir(parents=True, exist_ok=True)
            subprocess.run(["strip", "--strip-unneeded", "-o", destination, source], check=True)
            destination.chmod(0o755)
        if jars := settings.get("jars"):
            (data / JAR_PLACE).mkdir(parents=True)
            for jar in jars.split(os.pathsep):
                shutil.copy(jar, data / JAR_PLACE)
        licences = tree / f"{tree.name}.dist-info/licenses"
        licences.mkdir(exist_ok=True)
        for path in Path(__file__).parents[3].glob("LICENSE-*"):
            shutil.copy(path, licences)
        if third_party := settings.get("licences"):
            shutil.copyfile(third_party, licences / "third-party-licences")
        subprocess.run([sys.executable, "-m", "wheel", "pack", "--dest-dir", work, tree], check=True)
        (complete,) = Path(work).glob("*.whl")
        wheel.unlink()
        shutil.move(complete, wheel.parent)
        return complete.name
