"""A scripted test process: reads one command per line and replies "ok VALUE" or "errno NUMBER".

Commands refer to a file by the name given to `open`. A fatal signal is reported through the exit status.
"""

import ctypes
import fcntl
import hashlib
import itertools
import mmap
import os
import signal
import struct
import sys
import threading
import time

PAGE = 4096
# Pages per system call. Each call costs several wake-ups, which are slow on a loaded machine.
BATCH_PAGES = 32
FLOCK = "hhqqi4x"
KINDS = {"read": fcntl.F_RDLCK, "write": fcntl.F_WRLCK, "none": fcntl.F_UNLCK}
# 36 to 38 are F_OFD_GETLK, F_OFD_SETLK and F_OFD_SETLKW.
FCNTL_OPS = {
    "posix": {"get": fcntl.F_GETLK, "try": fcntl.F_SETLK, "wait": fcntl.F_SETLKW},
    "ofd": {"get": 36, "try": 37, "wait": 38},
}
FLOCKS = {"shared": fcntl.LOCK_SH, "exclusive": fcntl.LOCK_EX, "none": fcntl.LOCK_UN}

files = {}
maps = {}
keys = {}
crowd_results = []


def interrupted(_number, _frame):
    raise InterruptedError(4, "interrupted")


def pattern(page, seed):
    return hashlib.sha256(b"%d %d" % (page, seed)).digest() * (PAGE // 32)


def open_file(name, path, mode):
    flags = {"rw": os.O_RDWR | os.O_CREAT, "r": os.O_RDONLY, "w": os.O_WRONLY, "ioctl": 3}[mode]
    files[name] = os.open(path, flags, 0o644)


def close_file(name):
    os.close(files.pop(name))


def map_file(name, pages):
    writable = fcntl.fcntl(files[name], fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDWR
    maps[name] = mmap.mmap(files[name], int(pages) * PAGE, mmap.MAP_SHARED,
                           mmap.PROT_READ | (mmap.PROT_WRITE if writable else 0))


def load(name, page):
    return int.from_bytes(maps[name][int(page) * PAGE:int(page) * PAGE + 8], "little")


def store(name, page, value):
    maps[name][int(page) * PAGE:int(page) * PAGE + 8] = int(value).to_bytes(8, "little")


def follow_growth(name, pages):
    """Stores to the last page each time the file grows, until it is `pages` long."""
    last = 0
    while last < int(pages):
        size = os.fstat(files[name]).st_size // PAGE
        if size > last:
            with mmap.mmap(files[name], size * PAGE) as seen:
                seen[-PAGE] = 1
            last = size
    return last


def pread(name, page):
    return int.from_bytes(os.pread(files[name], 8, int(page) * PAGE), "little")


def pwrite(name, page, value):
    return os.pwrite(files[name], int(value).to_bytes(8, "little"), int(page) * PAGE)


def fill(name, first, pages, seed):
    """Writes a pattern and returns the number of pages written, followed by the error if there was one."""
    page, end, batch = int(first), int(first) + int(pages), BATCH_PAGES
    while page < end:
        data = b"".join(pattern(n, int(seed)) for n in range(page, min(page + batch, end)))
        try:
            written = os.pwrite(files[name], data, page * PAGE)
        except OSError as error:
            if batch == 1:
                return "%d errno %d" % (page - int(first), error.errno)
            batch = 1
            continue
        if written < PAGE:
            return "%d short" % (page - int(first))
        page += written // PAGE
    return pages


def read_all(name, first, pages):
    """Yields the index and contents of each page."""
    end = int(first) + int(pages)
    for page in range(int(first), end, BATCH_PAGES):
        count = min(BATCH_PAGES, end - page)
        data = os.pread(files[name], count * PAGE, page * PAGE)
        for n in range(count):
            yield page + n, data[n * PAGE:(n + 1) * PAGE]


def store_all(name, first, pages, seed):
    """Stores a pattern to each page through the mapping. May raise SIGBUS."""
    for page in range(int(first), int(first) + int(pages)):
        maps[name][page * PAGE:(page + 1) * PAGE] = pattern(page, int(seed))
    return pages


def invert(name, pages, word):
    """Inverts one word of each page through the mapping."""
    for at in range(8 * int(word), int(pages) * PAGE, PAGE):
        maps[name][at:at + 8] = bytes(byte ^ 0xFF for byte in maps[name][at:at + 8])
    return pages


def check(name, first, pages, seed):
    """Counts the pages that contain the pattern."""
    return sum(data == pattern(page, int(seed)) for page, data in read_all(name, first, pages))


def write_ones(name, at, pages):
    """Writes 0xff bytes in a single call and returns the number written."""
    return os.pwrite(files[name], b"\xff" * int(pages) * PAGE, int(at))


def zeros(name, at, length):
    """Counts bytes that are zero."""
    return os.pread(files[name], int(length), int(at)).count(0)


def check_stores(name, first, pages, seed):
    """Counts the leading pages that contain the pattern."""
    for page, data in read_all(name, first, pages):
        if data != pattern(page, int(seed)):
            return page - int(first)
    return pages


def lock(name, space, mode, kind, start, length):
    """Performs an fcntl lock operation. `get` returns the conflicting lock's type, start and length."""
    wanted = struct.pack(FLOCK, KINDS[kind], os.SEEK_SET, int(start), int(length), 0)
    kind, _, start, length, _ = struct.unpack(FLOCK, fcntl.fcntl(files[name], FCNTL_OPS[space][mode], wanted))
    found = {number: name for name, number in KINDS.items()}[kind]
    return "%s %d %d" % (found, start, length) if mode == "get" else 0


def flock(name, kind, mode):
    fcntl.flock(files[name], FLOCKS[kind] | (fcntl.LOCK_NB if mode == "try" else 0))


def lock_loop(path, mode, rounds):
    """Repeatedly opens, locks and closes a file. Returns the number of mutual exclusion violations."""
    violations = 0
    for _ in range(int(rounds)):
        file = os.open(path, os.O_RDWR)
        if mode == "flock":
            fcntl.flock(file, fcntl.LOCK_EX)
        else:
            whole_file = struct.pack(FLOCK, fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0)
            fcntl.fcntl(file, FCNTL_OPS[mode]["wait"], whole_file)
        os.pwrite(file, os.getpid().to_bytes(8, "little"), 0)
        violations += os.pread(file, 8, 0) != os.getpid().to_bytes(8, "little")
        os.close(file)
    return violations


def replace_loop(path, rounds):
    """Repeatedly replaces a file by renaming a new one over it, as editors do."""
    for number in range(int(rounds)):
        with open(path + ".new", "w") as file:
            file.write("%d" % number)
        os.rename(path + ".new", path)


def read_loop(path, rounds):
    """Repeatedly opens and reads a file that must always exist."""
    for _ in range(int(rounds)):
        with open(path) as file:
            int(file.read())


def sqlite_write(path, journal):
    """Commits one row at a time and replies with its number, until the database fails."""
    import sqlite3
    database = sqlite3.connect(path)
    database.executescript("""pragma journal_mode = %s; pragma synchronous = full; pragma wal_autocheckpoint = 20;
        create table rows(number integer primary key, data); create index by_data on rows(data)""" % journal)
    try:
        for number in itertools.count(1):
            with database:
                database.execute("insert into rows values(?, randomblob(1500))", (number,))
            print("ok", number, flush=True)
    except sqlite3.Error as error:
        raise OSError(5, str(error))


def sqlite_idle(path):
    """Opens a database in WAL mode, and keeps the connection."""
    import sqlite3
    files[path] = sqlite3.connect(path)
    files[path].executescript("pragma journal_mode = wal; select count(*) from sqlite_master")


def sqlite_check(path):
    """Returns the result of the integrity check, the number of rows and the highest row number."""
    import sqlite3
    query = sqlite3.connect(path).execute
    return "%s %d %d" % (query("pragma integrity_check").fetchone()
                         + query("select count(*), max(number) from rows").fetchone())


CONTROL = ".scifs-control"
INFO = "<4I7Q"
IOCTL = {
    "info": 0x8048F502, "wait": 0x4020F503, "notify": 0x4010F504, "barrier": 0x4050F505,
    "prefetch": 0x4018F506, "key": 0x8010F507, "keyed_wait": 0x4030F508, "keyed_notify": 0x4020F509,
    "claim": 0x4020F50A, "pin": 0x4010F50E, "keyed_pin": 0x4020F50F, "prefetchv": 0x4C08F510,
    "write_key": 0x8010F511, "keyed_barrier": 0x4020F512, "keyed_release": 0x4010F514,
    "keyed_sync": 0x4010F515,
}


def ioctl(name, number, data):
    """Returns the ioctl's result and its output buffer."""
    data = bytearray(data)
    return fcntl.ioctl(files[name], number, data, True), data


def info(name):
    _, data = ioctl(name, IOCTL["info"], bytes(72))
    names = "version node nodes attached faults remote received sent revoked used budget".split()
    return " ".join("%s=%d" % pair for pair in zip(names, struct.unpack(INFO, data)))


def prefetch(name, first, pages, mode):
    hint = struct.pack("<QQII", int(first) * PAGE, int(pages) * PAGE, {"read": 0, "write": 1}.get(mode, 9), 0)
    return ioctl(name, IOCTL["prefetch"], hint)[0]


def prefetchv(name, count, flags, pages):
    """Requests every other run of `pages` pages for reading."""
    length = int(pages) * PAGE
    ranges = b"".join(struct.pack("<QQII", 2 * index * length, length, 0, 0) for index in range(128))
    return ioctl(name, IOCTL["prefetchv"], struct.pack("<II", int(count), int(flags)) + ranges)[0]


def wait(name, offset, expected, milliseconds=None, width=8):
    timeout = (1 << 64) - 1 if milliseconds is None else int(milliseconds) * 1_000_000
    data = struct.pack("<QQIIQ", int(offset), int(expected), int(width), 0, timeout)
    return ioctl(name, IOCTL["wait"], data)[0]


def notify(name, offset, count):
    return ioctl(name, IOCTL["notify"], struct.pack("<QII", int(offset), int(count), 0))[0]


def barrier(name, barrier, parties, milliseconds=None):
    timeout = (1 << 64) - 1 if milliseconds is None else int(milliseconds) * 1_000_000
    data = struct.pack("<64sIIQ", barrier.encode(), int(parties), 0, timeout)
    return ioctl(name, IOCTL["barrier"], data)[0]


def key(name, kind="key"):
    """Fetches the key of a file for the keyed commands, which use the control file, and returns it."""
    keys[name] = bytes(ioctl(name, IOCTL[kind], bytes(16))[1])
    return keys[name].hex()


def keyed(operation, name, layout, *fields):
    return ioctl(CONTROL, IOCTL[operation], keys[name] + struct.pack(layout, *map(int, fields)))[0]


def keyed_wait(name, offset, expected, width=8):
    return keyed("keyed_wait", name, "<QQIIQ", offset, expected, width, 0, (1 << 64) - 1)


def claim(name, operation, number, reserved=0):
    operation = {"test": 0, "shared": 1, "exclusive": 2}.get(operation, 9)
    return keyed("claim", name, "<QII", number, operation, reserved)


def pin(name):
    """Keeps a file open through an inaccessible private mapping, and closes its descriptor."""
    if ctypes.CDLL(None, use_errno=True).mmap(None, PAGE, 0, mmap.MAP_PRIVATE, files[name], None) == -1:
        raise OSError(ctypes.get_errno(), "mmap")
    close_file(name)


def wait_until(name, offset, predicate):
    """Waits until the futex word satisfies `predicate` and returns its value."""
    while True:
        value = int.from_bytes(os.pread(files[name], 8, int(offset)), "little")
        if predicate(value):
            return value
        try:
            wait(name, offset, value)
        except BlockingIOError:
            pass


def ring(name, offset, me, processes, rounds):
    """Increments a futex word in round-robin order with the other processes, notifying them each time."""
    processes, offset = int(processes), int(offset)
    for _ in range(int(rounds)):
        value = wait_until(name, offset, lambda value: value % processes == int(me))
        os.pwrite(files[name], (value + 1).to_bytes(8, "little"), offset)
        notify(name, offset, 1 << 30)


def phases(name, barrier_name, me, parties, rounds):
    """Checks that a barrier keeps all parties in lockstep. Returns how often this party was the leader."""
    times_leader, parties = 0, int(parties)
    for phase in range(1, int(rounds) + 1):
        os.pwrite(files[name], phase.to_bytes(8, "little"), int(me) * PAGE)
        times_leader += barrier(name, barrier_name, parties)
        for other in range(parties):
            seen = pread(name, other)
            if seen not in (phase, phase + 1):
                return "party %s is in phase %d, party %d in %d" % (me, phase, other, seen)
    return times_leader


def relay(directory, me, processes):
    """Takes turns with other processes forever. Each turn stores its number in "data", appends it to a log,
    renames a file after it and stores it in "flag". Uses the mappings if there are any."""
    def put(name, at, turn):
        if name in maps:
            maps[name][at:at + 8] = turn.to_bytes(8, "little")
        else:
            os.pwrite(files[name], turn.to_bytes(8, "little"), at)

    for turn in range(int(me) + 1, 1 << 62, int(processes)):
        while (load if "flag" in maps else pread)("flag", 0) != turn - 1:
            time.sleep(0.0002)
        put("data", 8 * int(me), turn)
        os.write(files["log" + me], turn.to_bytes(8, "little"))
        os.rename("%s/turn-%d" % (directory, turn - 1), "%s/turn-%d" % (directory, turn))
        put("flag", 0, turn)


def sweep(name, pages, word):
    """Stores the number of the round to one word of each page in ascending order, forever."""
    for number in range(1, 1 << 62):
        for at in range(8 * int(word), int(pages) * PAGE, PAGE):
            maps[name][at:at + 8] = number.to_bytes(8, "little")


def mutex(name, page, operation):
    """Locks or unlocks the pthread mutex at the start of a mapped page. Needs `scifs exec`."""
    word = ctypes.c_uint64.from_buffer(maps[name], int(page) * PAGE)
    error = getattr(ctypes.CDLL(None), "pthread_mutex_" + operation)(ctypes.byref(word))
    if error:
        raise OSError(error, operation)


def raw_ioctl(name, number):
    return ioctl(name, int(number, 0), bytes(16))[0]


def crowd(name, operation, threads, blocks):
    """Starts threads that each read or write one of the first 1 MiB blocks. Block N has the byte N + 1."""
    buffers = [bytes([block + 1]) * (1 << 20) for block in range(int(blocks))]

    def transfer(block):
        if operation == "write":
            crowd_results.append(os.pwrite(files[name], buffers[block], block << 20) == 1 << 20)
        else:
            crowd_results.append(os.pread(files[name], 1 << 20, block << 20) == buffers[block])

    for number in range(int(threads)):
        threading.Thread(target=transfer, args=(number % len(buffers),)).start()


def join_crowd():
    """Waits for the threads of `crowd` and returns the number that succeeded."""
    for thread in threading.enumerate():
        if thread is not threading.current_thread():
            thread.join()
    return sum(crowd_results)


def list_into(path, name):
    """Reads a directory into a mapping. The kernel holds the directory's lock during the page fault."""
    buffer = (ctypes.c_char * PAGE).from_buffer(maps[name])
    return ctypes.CDLL(None).getdents64(os.open(path, os.O_RDONLY), buffer, ctypes.c_size_t(PAGE))


def reopen(path, command, *arguments):
    """Runs a command on a new descriptor of a file."""
    open_file(path, path, "rw")
    return COMMANDS[command](path, *arguments)


def alarm(milliseconds):
    signal.setitimer(signal.ITIMER_REAL, int(milliseconds) / 1000)


COMMANDS = {
    "open": open_file, "close": close_file, "map": map_file, "load": load, "store": store, "pread": pread,
    "pwrite": pwrite, "fill": fill, "store_all": store_all, "check": check, "check_stores": check_stores,
    "lock": lock, "flock": flock, "wait": wait, "notify": notify, "barrier": barrier, "ring": ring,
    "phases": phases, "write_ones": write_ones, "zeros": zeros, "info": info, "prefetch": prefetch,
    "raw_ioctl": raw_ioctl, "alarm": alarm, "lock_loop": lock_loop, "replace_loop": replace_loop,
    "read_loop": read_loop, "follow_growth": follow_growth, "unlink": os.unlink, "pid": os.getpid,
    "key": key, "keyed_wait": keyed_wait, "claim": claim, "pin": pin, "prefetchv": prefetchv,
    "crowd": crowd, "join_crowd": join_crowd, "list_into": list_into,
    "relay": relay, "sweep": sweep, "invert": invert, "mutex": mutex,
    "pin_range": lambda name, *fields: ioctl(name, IOCTL["pin"], struct.pack("<QQ", *map(int, fields)))[0],
    "keyed_pin": lambda name, offset, length: keyed("keyed_pin", name, "<QQ", offset, length),
    "keyed_notify": lambda name, offset, count: keyed("keyed_notify", name, "<QII", offset, count, 0),
    "keyed_barrier": lambda name, offset, parties: keyed("keyed_barrier", name, "<QII", offset, parties, 0),
    "keyed_release": lambda name: keyed("keyed_release", name, ""),
    "keyed_sync": lambda name: keyed("keyed_sync", name, ""),
    "sqlite_write": sqlite_write, "sqlite_idle": sqlite_idle, "sqlite_check": sqlite_check,
    "flush": lambda name: maps[name].flush(),
    "reopen": reopen, "rename": os.rename, "chdir": os.chdir,
    "shell": lambda *words: os.system(" ".join(words)),
    "seek_end": lambda name: os.lseek(files[name], 0, os.SEEK_END),
    "inode": lambda name: os.fstat(files[name]).st_ino,
    "fsync": lambda name: os.fsync(files[name]),
    "set_key": lambda name, key: keys.update({name: bytes.fromhex(key)}),
    "size": lambda name: os.fstat(files[name]).st_size,
    "stat": lambda path: os.stat(path).st_size,
    "truncate": lambda name, size: os.ftruncate(files[name], int(size)),
    "allocate": lambda name, size: os.posix_fallocate(files[name], 0, int(size)),
    "list": lambda path: len(os.listdir(path)),
    "free": lambda path: os.statvfs(path).f_bavail * os.statvfs(path).f_frsize // PAGE,
}


def serve():
    signal.signal(signal.SIGALRM, interrupted)
    signal.signal(signal.SIGINT, interrupted)
    for line in sys.stdin:
        command, *arguments = line.split()
        try:
            result = COMMANDS[command](*arguments)
            print("ok", 0 if result is None else result, flush=True)
        except OSError as error:
            print("errno", error.errno, flush=True)
