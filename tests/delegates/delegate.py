#!/usr/bin/python3
"""The delegate in Python; see README.md."""

import ctypes
import mmap
import os
import subprocess
import sys
import zlib
from concurrent.futures import ThreadPoolExecutor
from ctypes import byref, c_size_t, c_uint32, c_uint64, c_void_p

SEQ_CST = 5
libc = ctypes.CDLL(None, use_errno=True)
# ctypes itself accesses memory with memcpy, which may load or store a byte twice.
libatomic = ctypes.CDLL("libatomic.so.1")
mappings: dict[int, mmap.mmap] = {}


def map_file(is_writable: int, offset: int, length: int, path: str) -> int:
    with open(path, "r+b" if is_writable else "rb") as file:
        access = mmap.ACCESS_WRITE if is_writable else mmap.ACCESS_READ
        memory = mmap.mmap(file.fileno(), length, access=access, offset=offset)
    address = c_size_t()
    ctypes.pythonapi.PyObject_AsReadBuffer(ctypes.py_object(memory), byref(address), byref(c_size_t()))
    mappings[address.value] = memory
    return address.value


def atomic(name: str, address: int, width: int, *arguments: object) -> int:
    function = libatomic[f"__atomic_{name}_{width}"]
    function.restype = c_uint64
    return int(function(c_void_p(address), *arguments, SEQ_CST, SEQ_CST)) & ((1 << 8 * width) - 1)


def increment(rounds: int, path: str) -> None:
    for _ in range(rounds):
        address = map_file(1, 0, 4096, path)
        atomic("fetch_add", address, 4, 1)
        mappings.pop(address).close()


def run_process_command(command: str, arguments: list[str]) -> int | None:
    print(0, flush=True)
    if command == "fork":
        child = os.fork()
        return os.waitpid(child, 0)[1] if child else None
    if command == "run":
        code = subprocess.run(arguments, check=False).returncode
        return code << 8 if code >= 0 else -code
    os.execv(arguments[0], arguments)


def run_command(command: str, words: list[str]) -> int | None:
    first, second, third, fourth, *_ = [int(word) for word in words if word.isdigit()] + [0] * 4
    match command:
        case "pid":
            return os.getpid()
        case "map":
            return map_file(first, second, third, words[3])
        case "unmap":
            mappings.pop(first).close()
        case "sync":
            mappings[first].flush()
        case "protect":
            if libc.mprotect(c_void_p(first), c_size_t(second), third) < 0:
                raise OSError(ctypes.get_errno(), "mprotect")
        case "load":
            return atomic("load", first, second)
        case "store":
            atomic("store", first, second, c_uint64(third))
        case "swap" | "add":
            return atomic("exchange" if command == "swap" else "fetch_add", first, second, c_uint64(third))
        case "cas":
            expected = c_uint32(fourth)
            atomic("compare_exchange", first, 4, byref(expected), c_uint32(third))
            return expected.value
        case "fill":
            ctypes.memset(first, third, second)
        case "hash":
            return zlib.adler32(ctypes.string_at(first, second))
        case "threads":
            with ThreadPoolExecutor(first) as pool:
                list(pool.map(increment, [second] * first, [words[3]] * first))
        case "fork" | "run" | "exec":
            return run_process_command(command, words)
        case "exit":
            os._exit(first)
        case _:
            raise ValueError(command)
    return 0


def main() -> None:
    for line in sys.stdin:
        command, *words = line.split()
        try:
            reply = run_command(command, words)
        except OSError as error:
            print("error", error.errno, flush=True)
        else:
            if reply is not None:
                print(reply, flush=True)


main()
