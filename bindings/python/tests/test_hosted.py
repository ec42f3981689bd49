"""The nodes of `on_ray` and `on_dask`, without a framework. tests/wheel has the frameworks."""

import json
import subprocess

import pytest

from scifs import _command, _hosted, _node


def test_holders_learn_the_identity_of_their_node_which_outlives_the_first():
    plan = _hosted._plan(None, 0, 120, {"memory": "64M"})
    node = _node.attach(plan, "first", "127.0.0.1")
    assert _node.attach(plan, "second") == node
    _node.release(plan, "first")
    status = json.loads(subprocess.check_output([_command.find(), "status", "--json", plan.mountpoint]))
    assert (node.name, node.address, node.id) == (status["name"], status["address"], status["number"])
    assert _node.failure(plan, "second") is None
    _node.stop(plan, "second")
    assert not plan.directory.exists()


def test_a_node_that_cannot_start_says_why_and_leaves_nothing():
    plan = _hosted._plan(None, 0, 120, {"fabrik": "tcp"})
    with pytest.raises(OSError, match="did you mean fabric"):
        _node.attach(plan, "holder", "127.0.0.1")
    _node.stop(plan, "holder")
    assert not plan.directory.exists()
