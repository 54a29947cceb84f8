"""Measures the memory of processes, including the parts of huge pages that the kernel keeps but no process maps."""

import contextlib
import mmap
import os
import sys
from collections.abc import Iterator
from pathlib import Path

KB, MB = 1 << 10, 1 << 20

# The bits are those of Documentation/admin-guide/mm/pagemap.rst in the kernel source.

HUGE_PAGE = 2 * MB
PAGES = HUGE_PAGE // mmap.PAGESIZE
PRESENT, FRAME = 1 << 63, (1 << 55) - 1
KPF_COMPOUND_TAIL, KPF_THP, KPF_ZERO_PAGE = 1 << 16, 1 << 22, 1 << 24
# The pagemap entries of 2 MB are handled as one large integer, so that no Python code runs per page. A product with
# EACH has the other factor in every entry.
EACH = sum(1 << 64 * index for index in range(PAGES))
ASCENDING = sum(index << 64 * index for index in range(PAGES))
FRAME_MASK, BLOCK_MASK = (PRESENT | FRAME) * EACH, (PRESENT | FRAME & -PAGES) * EACH
UNMAPPED = bytes(8 * PAGES)


def children_by_parent() -> dict[int, list[int]]:
    children: dict[int, list[int]] = {}
    for name in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError, IndexError), open(f"/proc/{name}/stat", "rb", 0) as stat:
            children.setdefault(int(stat.read().rpartition(b")")[2].split()[1]), []).append(int(name))
    return children


def pss(pid: int) -> int:
    """Returns the proportional set size of a process, or 0 if it has exited."""
    try:
        lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    except (FileNotFoundError, ProcessLookupError):
        return 0
    return sum(int(line.split()[1]) * KB for line in lines if line.startswith("Pss:"))


def page_tables(pid: int) -> Iterator[int]:
    """Yields the pagemap entries of each aligned 2 MB of a process that has anonymous memory, without their flags."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError), open(f"/proc/{pid}/pagemap", "rb", 0) as pagemap:
        for line in Path(f"/proc/{pid}/maps").read_text().splitlines():
            addresses, permissions, _, _, inode = line.split()[:5]
            if permissions != "rw-p" or inode != "0":
                continue
            first, end = (int(address, 16) // mmap.PAGESIZE for address in addresses.split("-"))
            entries = bytes(first % PAGES * 8) + os.pread(pagemap.fileno(), (end - first) * 8, first * 8)
            for start in range(0, len(entries), len(UNMAPPED)):
                if (table := entries[start : start + len(UNMAPPED)]) != UNMAPPED:
                    yield int.from_bytes(table, sys.byteorder) & FRAME_MASK


def distinct_entries(table: int) -> set[int]:
    return set(memoryview(table.to_bytes(8 * PAGES, sys.byteorder)).cast("Q"))


def is_huge_page(page_flags: int, block: int) -> bool:
    """Returns true if an aligned block of page frames is one transparent huge page."""
    # In a block of smaller compound pages, the middle frame would be a head.
    middle = (block & FRAME) + PAGES // 2
    flags = int.from_bytes(os.pread(page_flags, 8, middle * 8), sys.byteorder)
    return flags & (KPF_COMPOUND_TAIL | KPF_THP | KPF_ZERO_PAGE) == KPF_COMPOUND_TAIL | KPF_THP


def hidden_bytes(page_flags: int, pids: list[int]) -> int:
    """Returns the bytes that none of the processes maps, of the huge pages that one of them maps partly."""
    complete: set[int] = set()
    others: list[tuple[int, set[int]]] = []
    for table in {table for pid in pids for table in page_tables(pid)}:
        block = table & (PRESENT | FRAME & -PAGES)
        if table == block * EACH + ASCENDING:
            complete.add(block)
        else:
            others.append((table, distinct_entries(table & BLOCK_MASK)))
    candidates = {block for _, blocks in others for block in blocks} - complete
    partial = {block for block in candidates if block & PRESENT and is_huge_page(page_flags, block)}
    frames: set[int] = set()
    for table, blocks in others:
        if not partial.isdisjoint(blocks):
            frames |= distinct_entries(table)
    mapped = sum(frame & -PAGES in partial for frame in frames)
    return (len(partial) * PAGES - mapped) * mmap.PAGESIZE


def open_page_flags() -> int:
    """Returns a descriptor of /proc/kpageflags. Exits if the kernel does not show page frames to this process."""
    with contextlib.suppress(OSError):
        if any(table & FRAME * EACH for table in page_tables(os.getpid())):
            return os.open("/proc/kpageflags", os.O_RDONLY)
    sys.exit("this script needs root to read /proc/PID/pagemap and /proc/kpageflags")
