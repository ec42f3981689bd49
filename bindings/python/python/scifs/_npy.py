"""The header of the .npy format."""

import io
import math
import os
import struct
from tokenize import TokenError
from typing import Any, NamedTuple

import numpy as np
from numpy.lib import format as npy

from ._file import PAGE, File

# The header is a Python literal, and evaluating a huge one is not safe.
_HEADER_MAX = 1 << 20
_PARSE_ERRORS = (ValueError, TypeError, LookupError, SyntaxError, RecursionError, MemoryError, TokenError)


class Header(NamedTuple):
    shape: tuple[int, ...]
    dtype: np.dtype[Any]
    is_fortran: bool
    # The file offset of the data.
    offset: int

    @property
    def file_size(self) -> int:
        return self.offset + math.prod(self.shape) * self.dtype.itemsize


def check_dtype(dtype: np.dtype[Any]) -> None:
    if dtype.hasobject:
        advice = "use numbers, fixed-width strings or a structured dtype of those"
        raise TypeError(f"dtype {dtype} refers to objects in one process and cannot be shared; {advice}")
    if dtype.isbuiltin == 2 or npy.descr_to_dtype(npy.dtype_to_descr(dtype)) != dtype:
        raise TypeError(f"the .npy format cannot describe dtype {dtype}; use a view of a built-in dtype")


def encode(shape: tuple[int, ...], dtype: np.dtype[Any], is_fortran: bool) -> bytes:
    """Return a header that fills whole pages, so that the data is page-aligned."""
    text = ascii({"descr": npy.dtype_to_descr(dtype), "fortran_order": is_fortran, "shape": shape}).encode()
    magic = npy.magic(2, 0)
    length = len(text) + 1
    length += -(len(magic) + 4 + length) % PAGE
    if length > _HEADER_MAX:
        raise TypeError("the dtype has too many fields for the .npy format; use several arrays")
    return magic + struct.pack("<I", length) + text.ljust(length - 1) + b"\n"


def read(file: File, offset: int = 0) -> Header:
    """Read the header with system calls, which report a lost page as an error instead of SIGBUS."""
    try:
        start = io.BytesIO(os.pread(file.descriptor, 12, offset))
        major, _ = npy.read_magic(start)
        length = int.from_bytes(start.read(2 if major == 1 else 4), "little")
        if major not in (1, 2, 3) or length > _HEADER_MAX:
            raise ValueError(f"unsupported header of version {major} and {length} bytes")
        text = os.pread(file.descriptor, length, offset + start.tell())
        if major == 3:
            # This version differs only in its encoding, but NumPy has no public function to read it.
            text = text.decode().encode("ascii", "backslashreplace")
        stream = io.BytesIO(struct.pack("<I", len(text)) + text)
        shape, is_fortran, dtype = npy.read_array_header_2_0(stream, max_header_size=len(text))
        if any(length < 0 for length in shape):
            raise ValueError(f"the shape {shape} has a negative dimension")
    except _PARSE_ERRORS as error:
        raise ValueError(f"{file.path} is not a .npy file ({error}); choose another path") from error
    check_dtype(dtype)
    header = Header(shape, dtype, is_fortran, offset + start.tell() + length)
    if header.file_size > file.mapping.length:
        sizes = f"{file.mapping.length} of {header.file_size} bytes"
        raise ValueError(f"{file.path} has only {sizes}; it was truncated or is still being written")
    return header
