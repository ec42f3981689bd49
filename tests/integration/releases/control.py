"""Records the exchanges on a control socket, and plays either side of them.

    control.py record FILE SOCKET NODE_SOCKET    relay to a node until it exits
    control.py node FILE SOCKET                  answer as the recorded node did
    control.py command FILE NODE_SOCKET          ask as the recorded command did

FILE has one JSON object per exchange. Its strings hold bytes as Latin-1.
"""

import json
import socket
import sys
from collections import defaultdict

WATCH_EXIT = '"watch_exit"\n'


def send(path, request):
    connection = socket.socket(socket.AF_UNIX)
    connection.settimeout(120)
    connection.connect(path)
    connection.sendall(request.encode("latin-1"))
    return connection


def receive(connection):
    return connection.makefile("rb").read().decode("latin-1")


def serve(path, answer):
    """Answers requests up to the one that stops the node. The command waits for this process to exit."""
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(path)
    listener.listen()
    print("ready", flush=True)
    request = ""
    while '"Stop"' not in request:
        connection, _ = listener.accept()
        request = connection.makefile("rb").readline().decode("latin-1")
        if request == WATCH_EXIT:
            watcher = connection
        elif request:
            connection.sendall(answer(request).encode("latin-1"))
    watcher.sendall(answer(WATCH_EXIT).encode("latin-1"))


def record(file, path, node):
    watch = send(node, WATCH_EXIT)

    def relay(request):
        response = receive(watch if request == WATCH_EXIT else send(node, request))
        with open(file, "a") as out:
            print(json.dumps({"request": request, "response": response}), file=out)
        return response

    serve(path, relay)


def load(file):
    with open(file) as lines:
        return [(exchange["request"], exchange["response"]) for exchange in map(json.loads, lines)]


def add_unknown_field(fields):
    # An object with a single key is the variant of an enum.
    return fields | {"from_a_later_release": "x"} if len(fields) > 1 else fields


def extends(new, old):
    """Returns whether a request differs from a recorded one at most by additional fields."""
    if isinstance(old, dict) and isinstance(new, dict):
        return all(key in new and extends(new[key], value) for key, value in old.items())
    return new == old


def play_node(file, path):
    responses = defaultdict(list)
    for request, response in load(file):
        first, rest = response.split("\n", 1)
        responses[request].append(json.dumps(json.loads(first, object_hook=add_unknown_field)) + "\n" + rest)

    def answer(request):
        for recorded, queue in responses.items():
            if extends(json.loads(request), json.loads(recorded)):
                return queue.pop(0) if len(queue) > 1 else queue[0]
        assert '"version"' in request, f"the recorded node does not understand {request}"
        return '{"refused":{"malformed":"unknown request"}}\n'

    serve(path, answer)


def check_fields(old, new, path):
    """Checks that a response still has every recorded field, with the same type."""
    if old is None or new is None:
        return
    assert type(old) is type(new), f"{path} has changed from {old!r} to {new!r}"
    if path.endswith(".families"):
        # Metrics come and go, so only those that both releases have are compared.
        current = {family["name"]: family for family in new}
        for family in old:
            check_fields(family, current.get(family["name"]), f"{path}.{family['name']}")
    elif isinstance(old, list):
        for old_item, new_item in zip(old, new, strict=False):
            check_fields(old_item, new_item, f"{path}[]")
    elif isinstance(old, dict) and not path.endswith(".labels"):
        for key, value in old.items():
            assert key in new, f"{path}.{key} is missing from {new!r}"
            check_fields(value, new[key], f"{path}.{key}")


def play_command(file, node):
    watch = send(node, WATCH_EXIT)
    for request, recorded in load(file):
        response = receive(watch if request == WATCH_EXIT else send(node, request))
        old, new = (json.loads(text.split("\n")[0]) for text in (recorded, response))
        check_fields(old, new, request.strip())


{"record": record, "node": play_node, "command": play_command}[sys.argv[1]](*sys.argv[2:])
