"""Checkpoints of restartable jobs."""

import errno
import subprocess
import sys

import pytest

import scifs
from scifs import _command

PROGRAM = """
import os, scifs

state = os.environ["SCIFS_STATE"]
total = scifs.array(f"{state}/total{os.environ['SCIFS_RANK']}.npy", (2,), "int64")
while total[0] < 3:
    total[0] += 1
    total[1] += 10
    print(os.environ["SCIFS_RANK"], total[1])
    if total[0] == 2 and os.environ["SCIFS_RESTARTS"] == "0":
        raise SystemExit(1)
    scifs.checkpoint()
"""


def test_restarted_ranks_continue_from_the_checkpoint_and_repeat_no_output(dirs):
    launchers = []
    for rank, state in enumerate(dirs):
        options = ["--job=test", "--size=2", f"--rank={rank}", f"--state={state}", "--hold-output"]
        line = [_command.find(), "run", *options, "--", sys.executable, "-c", PROGRAM]
        launchers.append(subprocess.Popen(line, stdout=subprocess.PIPE, text=True))
    try:
        outputs = [launcher.communicate(timeout=120)[0] for launcher in launchers]
    finally:
        for launcher in launchers:
            launcher.kill()
    assert [launcher.returncode for launcher in launchers] == [0, 0]
    assert outputs == ["0 10\n1 10\n0 20\n1 20\n0 30\n1 30\n", ""]


def test_checkpoint_outside_a_job_says_what_to_do():
    with pytest.raises(OSError, match="scifs run") as raised:
        scifs.checkpoint()
    assert raised.value.errno == errno.ENOTSUP
