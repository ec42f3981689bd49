"""An unmodified user of SQLite, LMDB, plain files or file locks: program.py KIND DIRECTORY.

Reads one command per line, and replies "ok VALUE", "busy" or "error MESSAGE". Only `create` creates anything,
so a process that starts on a bare mountpoint leaves nothing there.
"""

import errno
import fcntl
import os
import struct
import sys


class Busy(Exception):
    """Another process holds a lock."""


def payload(key):
    """Returns the value of a record. Some need more than one page."""
    return b"%d," % key * (1000 if key % 50 == 0 else 20)


def checked_keys(records):
    keys = []
    for key, value in records:
        if value != payload(key):
            raise ValueError(f"record {key} is corrupt")
        keys.append(key)
    return keys


class Sqlite:
    def __init__(self, directory):
        self.path = f"{directory}/sqlite.db"

    def execute(self, statement, *parameters):
        import sqlite3
        try:
            return self.database.execute(statement, parameters).fetchall()
        except sqlite3.OperationalError as error:
            if str(error) in ("database is locked", "locking protocol"):
                raise Busy from error
            raise

    def connect(self, mode):
        import sqlite3
        self.database = sqlite3.connect(f"file:{self.path}?mode={mode}", uri=True, isolation_level=None)

    def create(self):
        self.connect("rwc")
        self.execute("pragma journal_mode = wal")
        self.execute("create table records(key integer primary key, value)")
        self.execute("create index by_length on records(length(value))")
        self.database.close()

    def open(self):
        self.connect("rw")
        self.execute("pragma synchronous = full")
        self.execute("pragma wal_autocheckpoint = 50")
        self.execute("select max(key) from records")

    def commit(self, key):
        self.execute("insert into records values(?, ?)", int(key), payload(int(key)))

    def check(self):
        problems = self.execute("pragma integrity_check")
        if problems != [("ok",)]:
            raise ValueError(f"integrity_check: {problems}")
        return checked_keys(self.execute("select key, value from records"))


class Lmdb:
    def __init__(self, directory):
        self.path = f"{directory}/lmdb"

    def create(self):
        os.mkdir(self.path)
        self.open()
        self.commit(0)
        self.environment.close()

    def open(self):
        import lmdb
        self.environment = lmdb.open(self.path, map_size=1 << 28, create=False)
        self.environment.reader_check()

    def commit(self, key):
        with self.environment.begin(write=True) as transaction:
            transaction.put(int(key).to_bytes(8, "big"), payload(int(key)))

    def check(self):
        # A compacting copy is LMDB's own check: it fails unless the tree accounts for all pages.
        with open(os.devnull, "wb") as null:
            self.environment.copyfd(null.fileno(), compact=True)
        with self.environment.begin() as transaction:
            return checked_keys((int.from_bytes(key, "big"), value) for key, value in transaction.cursor())


class Files:
    """Saves its keys as editors do: it writes a new file, closes it and renames it, and never syncs."""

    def __init__(self, directory):
        self.path = f"{directory}/files"

    def create(self):
        os.mkdir(self.path)

    def open(self):
        self.keys = []

    def commit(self, key):
        self.keys.append(key)
        path = f"{self.path}/{self.keys[0]}"
        with open(f"{path}.new", "w") as file:
            file.write(" ".join([*self.keys, "end"]))
        os.rename(f"{path}.new", path)

    def check(self):
        keys = []
        for name in filter(str.isdigit, os.listdir(self.path)):
            with open(f"{self.path}/{name}") as file:
                words = file.read().split()
            if words[-1:] != ["end"]:
                raise ValueError(f"file {name} is incomplete")
            keys.extend(map(int, words[:-1]))
        return keys


class Locker:
    def __init__(self, directory):
        self.directory = directory

    def create(self, name):
        os.close(os.open(f"{self.directory}/{name}", os.O_RDWR | os.O_CREAT))

    def open(self, name):
        self.file = os.open(f"{self.directory}/{name}", os.O_RDWR)

    def open_data(self, name):
        self.data = os.open(f"{self.directory}/{name}", os.O_RDWR)

    def lock(self, api, mode):
        """Locks the file with `mode` "wait" or "try", or unlocks it."""
        try:
            if api == "flock":
                modes = {"wait": fcntl.LOCK_EX, "try": fcntl.LOCK_EX | fcntl.LOCK_NB, "unlock": fcntl.LOCK_UN}
                fcntl.flock(self.file, modes[mode])
            else:
                commands = {"posix": (fcntl.F_SETLK, fcntl.F_SETLKW),
                            "ofd": (fcntl.F_OFD_SETLK, fcntl.F_OFD_SETLKW)}
                kind = fcntl.F_UNLCK if mode == "unlock" else fcntl.F_WRLCK
                whole_file = struct.pack("hhqqi4x", kind, 0, 0, 0, 0)
                fcntl.fcntl(self.file, commands[api][mode == "wait"], whole_file)
        except OSError as error:
            if error.errno == errno.EAGAIN:
                raise Busy from error
            raise

    def write(self):
        os.pwrite(self.data, b"late", 0)


ROLES = {"sqlite": Sqlite, "lmdb": Lmdb, "files": Files, "locker": Locker}


def serve():
    program = ROLES[sys.argv[1]](sys.argv[2])
    for line in sys.stdin:
        command, *arguments = line.split()
        try:
            print("ok", getattr(program, command)(*arguments), flush=True)
        except Busy:
            print("busy", flush=True)
        except Exception as error:
            print("error", repr(error), flush=True)
