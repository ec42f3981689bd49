"""Finds the scifs command, and formats its options."""

import contextlib
import importlib.metadata
import os
import shutil
from collections.abc import Iterator, Mapping
from pathlib import Path


def _bundled() -> Iterator[Path]:
    """Yield the places of the wheel's command. Its directory is not on PATH in an inactive environment."""
    with contextlib.suppress(importlib.metadata.PackageNotFoundError):
        for file in importlib.metadata.files("scifs") or []:
            if file.parts[-2:] == ("bin", "scifs"):
                yield Path(str(file.locate()))
    # pip install --target moves the command after it has recorded the path.
    yield Path(__file__).parents[1] / "bin/scifs"


def find() -> str:
    """Return the command that SCIFS_BINARY names, or else the wheel's, or else the one on PATH."""
    name = os.environ.get("SCIFS_BINARY")
    for candidate in [name] if name else [*map(str, _bundled()), "scifs"]:
        if path := shutil.which(candidate):
            return os.path.abspath(path)
    advice = "correct or unset SCIFS_BINARY" if name else "install the package again, or set SCIFS_BINARY"
    raise FileNotFoundError(f"cannot find the command {name or 'scifs'!r}; {advice}")


def format_options(options: Mapping[str, object]) -> str:
    """Return the argument of -o. True stands for a flag, and False for its absence."""
    given = {name: value for name, value in options.items() if value is not False}
    return ",".join(name if value is True else f"{name}={value}" for name, value in given.items())
