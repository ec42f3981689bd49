"""What pods.py and chart.py share. xtask runs both as root, in namespaces of their own."""

import subprocess
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any

SOURCE = Path(__file__).resolve().parents[2]
MANIFESTS = SOURCE / "packaging/kubernetes"
# Only detects hangs.
TIMEOUT_SECONDS = 180

Object = dict[str, Any]


def attempt(*command: str | Path, stdin: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)


def run(*command: str | Path, stdin: str = "") -> str:
    result = attempt(*command, stdin=stdin)
    assert result.returncode == 0, (
        f"{command} exited with {result.returncode}: {result.stdout}{result.stderr}"
    )
    return result.stdout


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.3)


def run_in_order(tests: list[Callable[[], None]]) -> int:
    """Runs tests that build on each other, up to the first failure. Returns the exit status."""
    for passed, test in enumerate(tests):
        start = time.monotonic()
        try:
            test()
        except Exception:
            traceback.print_exc()
            print(f"FAILED {test.__name__}\n{passed} passed, 1 failed", flush=True)
            return 1
        print(f"ok {test.__name__} ({time.monotonic() - start:.0f} s)", flush=True)
    print(f"{len(tests)} passed, 0 failed")
    return 0
