"""Redirects the calls that one loaded C library makes to others.

A library calls an imported function through a slot in its global offset table, which the dynamic linker has filled.
Changing the slot affects this library alone and, unlike ``LD_PRELOAD``, works in a process that already runs.
"""

import ctypes
import mmap
import os
import struct
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import NamedTuple

from gossamer.sim.base.errors import SimError

_ELF_64_LITTLE_ENDIAN = b"\x7fELF\x02\x01"
_HEADER = struct.Struct("<40xQ12xH")  # fields of Elf64_Ehdr: e_shoff, e_shnum
_SECTION = struct.Struct("<4xI16xQQI20x")  # fields of Elf64_Shdr: sh_type, sh_offset, sh_size, sh_link
_RELOCATION = struct.Struct("<Q4xI8x")  # fields of Elf64_Rela: r_offset, and the symbol in r_info
_SYMBOL = struct.Struct("<I2xH16x")  # fields of Elf64_Sym: st_name, st_shndx
_SHT_RELA = 4

libc = ctypes.CDLL(None, use_errno=True)


class _Section(NamedTuple):
    kind: int
    offset: int
    size: int
    link: int


def loaded_libraries(*prefixes: str) -> set[str]:
    """The paths of the loaded libraries whose file names begin with one of ``prefixes``."""
    lines = os.fsdecode(Path("/proc/self/maps").read_bytes()).splitlines()
    paths = {line.split(maxsplit=5)[-1] for line in lines}
    return {path for path in paths if Path(path).name.startswith(prefixes)}


@cache
def import_slots(path: str, names: frozenset[str]) -> list[tuple[str, ctypes.c_void_p]]:
    """Return the slots through which a loaded library calls ``names``. Assign to their ``value``."""
    # A handle points to the library's ``struct link_map``, which begins with its load address.
    base = ctypes.c_size_t.from_address(ctypes.CDLL(path, os.RTLD_NOLOAD)._handle).value
    slots = []
    for name, offset in _imports(path):
        if name in names:
            address = base + offset
            page = ctypes.c_void_p(address - address % mmap.PAGESIZE)
            if libc.mprotect(page, ctypes.c_size_t(mmap.PAGESIZE), mmap.PROT_READ | mmap.PROT_WRITE):
                raise SimError(f"cannot simulate the sockets of {path}: {os.strerror(ctypes.get_errno())}")
            slots.append((name, ctypes.c_void_p.from_address(address)))
    return slots


def _imports(path: str) -> Iterator[tuple[str, int]]:
    image = Path(path).read_bytes()
    if not image.startswith(_ELF_64_LITTLE_ENDIAN):
        raise SimError(f"cannot simulate the sockets of {path}: use a machine with x86-64 or ARM64")
    first, count = _HEADER.unpack_from(image)
    sections = [_Section(*_SECTION.unpack_from(image, first + index * _SECTION.size)) for index in range(count)]
    for table in (section for section in sections if section.kind == _SHT_RELA):
        symbols = sections[table.link]
        strings = sections[symbols.link]
        for offset, symbol in _RELOCATION.iter_unpack(image[table.offset : table.offset + table.size]):
            name, defined_in = _SYMBOL.unpack_from(image, symbols.offset + symbol * _SYMBOL.size)
            if symbol and not defined_in:
                start = strings.offset + name
                yield image[start : image.index(0, start)].decode(), offset
