"""Fast-path commands for the test process. This file is appended to process.py."""

import array  # noqa: F401 (socket imports it lazily, which may fail after `become`)
import ctypes
import errno
import socket
import threading

libc = ctypes.CDLL(None, use_errno=True)
libc.mmap.restype = libc.mremap.restype = ctypes.c_void_p
libc.mmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_long]
libc.mremap.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_size_t, ctypes.c_int, ctypes.c_void_p]
libc.memcpy.argtypes = [ctypes.c_void_p, ctypes.c_char_p, ctypes.c_size_t]
libc.munmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t]
libc.mprotect.argtypes = libc.madvise.argtypes = libc.msync.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int]

SYS_USERFAULTFD = 323
ATTACH, CONNECT = 0x8070F501, 0x4010F50C
SO_COOKIE = 57
HELLO, SEGMENT, MAP = 1, 2, 3
MAP_FIXED_NOREPLACE = 0x100000
MREMAP_MAYMOVE, MREMAP_FIXED = 1, 2
DONTNEED, HUGEPAGE, COLLAPSE = 4, 14, 25
ABI_VERSION = 2
MEMFD_START = 4096
USER_MODE_ONLY = 1
attach_socket = None


def checked(result):
    if result in (-1, ctypes.c_void_p(-1).value):
        raise OSError(ctypes.get_errno(), "libc call failed")
    return result


class Memory:
    """Slice access to a raw address range, like an mmap object."""

    def __init__(self, address, pages):
        self.address, self.pages = address, pages

    def __getitem__(self, part):
        return ctypes.string_at(self.address + part.start, part.stop - part.start)

    def __setitem__(self, part, data):
        if len(data) == 8:
            # Use a single store so that the word cannot be torn.
            ctypes.c_uint64.from_address(self.address + part.start).value = int.from_bytes(data, "little")
        else:
            ctypes.memmove(self.address + part.start, data, len(data))


def receive_reply(form):
    answer, files, _, _ = socket.recv_fds(attach_socket, 128, 1)
    values = struct.unpack(form, answer)
    if values[0]:
        raise OSError(values[0], "refused")
    return values[1], files


def connect_daemon(name):
    """Connect to the attach socket, send HELLO and return the reply's flags."""
    global attach_socket
    attach_socket = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    attach_socket.connect(b"\0" + name)
    # Any user can create a userfaultfd that is limited to user-mode faults.
    mode = USER_MODE_ONLY if os.geteuid() else 0
    faults = checked(libc.syscall(SYS_USERFAULTFD, os.O_CLOEXEC | os.O_NONBLOCK | mode))
    socket.send_fds(attach_socket, [struct.pack("=II", HELLO, ABI_VERSION)], [faults])
    os.close(faults)
    return receive_reply("=iI")[0]


def attach(name):
    data = bytearray(112)
    fcntl.ioctl(files[name], ATTACH, data, True)
    _, flags, inode, address, size = struct.unpack_from("=IIQQQ", data)
    return flags, inode, address, size, bytes(data[32:48]), bytes(data[48:]).rstrip(b"\0")


def share(name, pages, first=0, at=None):
    """Map a file through the fast path, by default at its cluster-wide address."""
    flags, inode, address, _, ticket, server = attach(name)
    if not flags & 1:
        raise OSError(13, "not writable")
    if attach_socket is None:
        connect_daemon(server)
    attach_socket.send(struct.pack("=II16s", SEGMENT, 0, ticket))
    _, received = receive_reply("=iI")
    offset, length = int(first) * PAGE, int(pages) * PAGE
    target = int(at, 0) if at else address + offset
    flags = mmap.MAP_SHARED | MAP_FIXED_NOREPLACE
    target = checked(libc.mmap(target, length, 3, flags, received[0], MEMFD_START + offset))
    os.close(received[0])
    attach_socket.send(struct.pack("=IIQQQQ", MAP, 0, inode, target, length, offset))
    receive_reply("=iI")
    maps[name] = Memory(target, int(pages))
    return hex(target)


def memfd_of(name):
    ticket = attach(name)[4]
    attach_socket.send(struct.pack("=II16s", SEGMENT, 0, ticket))
    return receive_reply("=iI")[1][0]


def shrink(name):
    """Try to truncate the memfd."""
    os.ftruncate(memfd_of(name), 0)


def shrink_reopened(name, uid):
    """Try to truncate the memfd through /proc, as a given user."""
    memfd = memfd_of(name)
    become(uid)
    os.truncate("/proc/self/fd/%d" % memfd, 0)


def race_remap(name, remote, rounds):
    """Repeatedly unmap the only mapping while creating another, and check that stores through the new mapping
    are visible on another node."""
    targets = ["0x300100000000", "0x300200000000"]
    share(name, 1, 0, targets[0])
    for number in range(int(rounds)):
        unmapper = threading.Thread(target=libc.munmap, args=part(name, 0, 1))
        unmapper.start()
        share(name, 1, 0, targets[(number + 1) % 2])
        unmapper.join()
        for value in (2 * number + 1, 2 * number + 2):
            store(name, 0, value)
            seen = pread(remote, 0)
            if seen != value:
                return "round %d: stored %d, read %d" % (number, value, seen)
    return rounds


def mix(name, index, rounds):
    """Store through both paths while another thread maps and unmaps memory, then check that each path sees
    the other's final stores."""
    index, rounds, pages, finished = int(index), int(rounds), maps[name].pages, threading.Event()
    bases = [maps[name].address, checked(libc.mmap(None, pages * PAGE, 3, mmap.MAP_SHARED, files[name], 0))]

    def target(path, page, word):
        return bases[path] + page * PAGE + 8 * (1 + 4 * index + word)

    def write(path, word):
        for number in range(rounds):
            libc.memcpy(target(path, number % pages, word), struct.pack("=Q", number + 1), 8)

    def change():
        while not finished.is_set():
            libc.munmap(checked(libc.mmap(None, 4 * PAGE, 3, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS, -1, 0)), 4 * PAGE)

    writers = [threading.Thread(target=write, args=arguments) for arguments in ((0, 0), (1, 1), (1, 2))]
    changer = threading.Thread(target=change)
    for thread in writers + [changer]:
        thread.start()
    for thread in writers:
        thread.join()
    finished.set()
    changer.join()
    for number in range(rounds - pages, rounds):
        for word in range(3):
            seen = ctypes.c_uint64.from_address(target(word == 0, number % pages, word)).value
            if seen != number + 1:
                return "page %d, word %d: read %d, expected %d" % (number % pages, word, seen, number + 1)
    return rounds


def part(name, first, pages):
    return maps[name].address + int(first) * PAGE, int(pages) * PAGE


def unmap(name, first, pages):
    checked(libc.munmap(*part(name, first, pages)))


def move(name, first, pages, to):
    """Move part of a mapping with mremap and register it under the name `to`."""
    old, length = part(name, first, pages)
    target = checked(libc.mremap(old, length, length, MREMAP_MAYMOVE | MREMAP_FIXED, 0x500000000000))
    maps[to] = Memory(target, int(pages))


def enlarge(name, pages):
    """Grow a mapping in place with mremap."""
    old, length = part(name, 0, maps[name].pages)
    checked(libc.mremap(old, length, int(pages) * PAGE, 0, None))


def relocate(name, pages):
    """Grow a mapping where mremap cannot do that in place, and return its new address."""
    old, length = part(name, 0, maps[name].pages - 1)
    maps[name] = Memory(checked(libc.mremap(old, length, int(pages) * PAGE, MREMAP_MAYMOVE, None)), int(pages))
    return maps[name].address


def protect(name, first, pages, how):
    checked(libc.mprotect(*part(name, first, pages), {"none": 0, "read": 1, "write": 3}[how]))


def dontneed(name, first, pages):
    checked(libc.madvise(*part(name, first, pages), DONTNEED))


def map_anywhere(name, first, pages):
    """Call mmap without an address."""
    address = libc.mmap(None, int(pages) * PAGE, 3, mmap.MAP_SHARED, files[name], int(first) * PAGE)
    maps[name] = Memory(checked(address), int(pages))


def store_after_close(path, source):
    """Copy a file into a mapping whose descriptor has been closed, and unmap it."""
    with open(source, "rb") as file:
        data = file.read()
    open_file(path, path, "rw")
    if os.path.getsize(path) < len(data):
        os.truncate(path, len(data))
    pages = (len(data) + PAGE - 1) // PAGE
    map_anywhere(path, 0, pages)
    close_file(path)
    maps[path][0:len(data)] = data
    unmap(path, 0, pages)


def collapse(name):
    """Form a huge page at the first possible place in a mapping, and return whether there is one."""
    whole = part(name, 0, maps[name].pages)
    checked(libc.madvise(*whole, HUGEPAGE))
    # The kernel refuses while anything else refers to a page. Once it has formed the huge page, it fails to map
    # it as one in a range with userfaultfd, so only the page table tells: the collapse has unmapped its parts.
    while libc.madvise(*whole, COLLAPSE) == -1 and ctypes.get_errno() == errno.EAGAIN:
        pass
    with open("/proc/self/pagemap", "rb", buffering=0) as pagemap:
        entries = os.pread(pagemap.fileno(), 8 * maps[name].pages, whole[0] // PAGE * 8)
    return sum(entry >> 63 == 0 for entry in array.array("Q", entries)) >= 512


def seize(name, page):
    """Store to the third word of a page without reading it first, and return its first word."""
    # Assigning to a ctypes integer would read it.
    ctypes.memset(part(name, page, 1)[0] + 16, 1, 8)
    return load(name, page)


class Counter(threading.Thread):
    """Increments the second word of a page until it is stopped."""

    def __init__(self, address):
        super().__init__(daemon=True)
        self.word = ctypes.c_uint64.from_address(address + 8)
        self.expected, self.is_stopped, self.is_counting = self.word.value, False, threading.Event()

    def run(self):
        while not self.is_stopped:
            for _ in range(1000):
                self.word.value += 1
            self.expected += 1000
            self.is_counting.set()


def start_counting(name, page):
    counter = files["counter"] = Counter(part(name, page, 1)[0])
    counter.start()
    counter.is_counting.wait()


def stop_counting():
    """Return the number of increments that were lost."""
    counter = files.pop("counter")
    counter.is_stopped = True
    counter.join()
    return counter.expected - counter.word.value


def sync_mapped(name):
    checked(libc.msync(*part(name, 0, maps[name].pages), 4))


def read_into(name, page):
    """Call read(2) with a buffer in shared memory and return the byte count."""
    target, _ = part(name, page, 1)
    with open("/dev/zero", "rb", buffering=0) as zeros:
        buffer = (ctypes.c_char * 8).from_address(target)
        return zeros.readinto(buffer)


def child(command, *arguments):
    """Run a command in a forked child and return its result."""
    reads, writes = os.pipe()
    pid = os.fork()
    if pid == 0:
        try:
            answer = COMMANDS[command](*arguments)
        except OSError as error:
            answer = "errno %d" % error.errno
        os.write(writes, str(0 if answer is None else answer).encode())
        os._exit(0)
    os.close(writes)
    answer = b"".join(iter(lambda: os.read(reads, 4096), b""))
    os.close(reads)
    _, status = os.waitpid(pid, 0)
    return "died %d" % os.WTERMSIG(status) if os.WIFSIGNALED(status) else answer.decode()


def touch_scattered(name, first, step, count):
    """Store to `count` pages with a stride of `step` pages."""
    memory = maps[name]
    for number in range(int(count)):
        ctypes.c_uint64.from_address(memory.address + (int(first) + number * int(step)) * PAGE).value = number + 1
    return number + 1


def sum_scattered(name, first, step, count):
    address = maps[name].address
    pages = (int(first) + number * int(step) for number in range(int(count)))
    return sum(ctypes.c_uint64.from_address(address + page * PAGE).value for page in pages)


def visit(name, increment):
    """Sum the first words of all pages in a scattered order, and add to each unless the increment is 0."""
    memory, total = maps[name], 0
    for number in range(memory.pages):
        word = ctypes.c_uint64.from_address(memory.address + number * 1597 % memory.pages * PAGE)
        total += word.value
        if int(increment):
            word.value += int(increment)
    return total


def mappings():
    with open("/proc/self/maps") as maps_file:
        return len(maps_file.readlines())


def raw(kind, *words):
    """Send an arbitrary packet of 64-bit words and return the reply in hex."""
    attach_socket.send(struct.pack("=II%dQ" % len(words), int(kind), 0, *(int(word, 0) for word in words)))
    answer = attach_socket.recv(128)
    return answer.hex() if answer else "closed"


def jam(name):
    """Map a file while another thread faults on it. mmap then waits for the page, and holds the mmap lock."""
    address = checked(libc.mmap(None, PAGE, mmap.PROT_READ, mmap.MAP_PRIVATE, files[name], 0))
    thread = threading.Thread(target=libc.write, args=(os.pipe()[1], ctypes.c_void_p(address), 1))
    thread.start()
    while True:
        libc.munmap(libc.mmap(None, PAGE, mmap.PROT_READ, mmap.MAP_PRIVATE, files[name], 0), PAGE)


def become(uid):
    os.setgroups([])
    os.setgid(int(uid))
    os.setuid(int(uid))


def fill_slots(server, attempts):
    """Attach repeatedly without redeeming a ticket, and return the number of successes."""
    for count in range(int(attempts)):
        try:
            connect_daemon(server.encode())
        except (OSError, struct.error):
            return count
    return attempts


def send_lingering(server):
    """Queue a TCP socket whose last close blocks for as long as this process lives."""
    listener = files["listener"] = socket.create_server(("127.0.0.1", 0))
    with socket.socket() as stuck, socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as connection:
        stuck.connect(listener.getsockname())
        stuck.send(bytes(16 << 20), socket.MSG_DONTWAIT)
        stuck.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 600))
        connection.connect(b"\0" + server.encode())
        connection.send(b"malformed")
        socket.send_fds(connection, [b"unread"], [stuck.fileno()])


def offer(name, what):
    """Name a descriptor in the CONNECT ioctl. The descriptor stays open here, and its peer is closed."""
    def pair(kind):
        return socket.socketpair(socket.AF_UNIX, kind)[0]

    makers = {"stream": lambda: pair(socket.SOCK_STREAM), "tcp": socket.socket,
              "unconnected": lambda: socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET),
              "previous": lambda: files["offered"]}
    offered = files["offered"] = makers.get(what, lambda: pair(socket.SOCK_SEQPACKET))()
    cookie = struct.unpack("=Q", offered.getsockopt(socket.SOL_SOCKET, SO_COOKIE, 8))[0]
    number = {"file": files[name], "closed": 999, "negative": -1}.get(what, offered.fileno())
    request = struct.pack("=iIQ", number, what == "reserved", cookie + (what == "cookie"))
    return fcntl.ioctl(files[name], CONNECT, bytearray(request))


COMMANDS.update({
    "offer": offer, "offered_inode": lambda: os.fstat(files["offered"].fileno()).st_ino,
    "relocate": relocate, "address_of": lambda name: maps[name].address,
    "map_anywhere": map_anywhere, "collapse": collapse, "seize": seize, "store_after_close": store_after_close,
    "start_counting": start_counting, "stop_counting": stop_counting,
    "jam": jam, "become": become, "fill_slots": fill_slots, "send_lingering": send_lingering,
    "shrink_reopened": shrink_reopened, "visit": visit,
    "server": lambda name: attach(name)[5].decode(),
    "share": share, "unmap": unmap, "move": move, "enlarge": enlarge, "protect": protect, "dontneed": dontneed,
    "msync": sync_mapped, "read_into": read_into, "child": child, "touch": touch_scattered, "sum": sum_scattered,
    "race_remap": race_remap, "mix": mix, "mappings": mappings, "raw": raw, "shrink": shrink, "attach": lambda name: attach(name)[0],
})
