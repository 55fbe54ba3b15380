"""Faults of disks, clocks and memory, for the nodes that a test has started."""

import re
from pathlib import Path

from nodes import run

# A text that a test stores, in order to find it in a file or in memory.
MARK = "the-bytes-that-a-fault-changes"


def slow_disk(delay, after=0):
    """A launcher under which every fdatasync of a thread, after so many, takes this much longer."""
    inject = f"--inject=fdatasync:delay_exit={delay}:when={after + 1}+"
    return ["strace", "--follow-forks", "--seccomp-bpf", "--output=/dev/null", "--trace=fdatasync", inject]


def wrong_clock(offset):
    """A launcher under which the wall clock is off, by an offset like -2h."""
    library = run("faketime", "-m", "now", "printenv", "LD_PRELOAD").strip()
    return ["env", f"LD_PRELOAD={library}", f"FAKETIME={offset}", "FAKETIME_DONT_FAKE_MONOTONIC=1"]


def flip_marks(file, start, end):
    """Flips a bit in each mark in this range of an open file, and returns how many there are."""
    file.seek(start)
    content, count, at = file.read(end - start), 0, -1
    while (at := content.find(MARK.encode(), at + 1)) >= 0:
        file.seek(start + at)
        file.write(bytes([content[at] ^ 1]))
        count += 1
    return count


def damage_log(directory):
    (segment,) = directory.glob("*.seg")
    with segment.open("r+b", buffering=0) as file:
        assert flip_marks(file, 0, segment.stat().st_size)


def damage_memory(process):
    """Flips a bit in each mark on the heap of a child process."""
    flipped = 0
    with open(f"/proc/{process.pid}/mem", "r+b", buffering=0) as memory:
        for start, end in resident_ranges(process.pid):
            flipped += flip_marks(memory, start, end)
    assert flipped


def resident_ranges(pid):
    """The runs of anonymous pages that are in memory. The allocator reserves far more than it touches."""
    page_bytes = 4096
    with open(f"/proc/{pid}/pagemap", "rb", buffering=0) as pagemap:
        for line in Path(f"/proc/{pid}/maps").read_text().splitlines():
            span, permissions, _, _, inode = line.split()[:5]
            if permissions != "rw-p" or inode != "0":
                continue
            start, end = (int(address, 16) // page_bytes for address in span.split("-"))
            pagemap.seek(8 * start)
            # The highest bit of a page's eight bytes says that it is present.
            present = bytes(flags >> 7 for flags in pagemap.read(8 * (end - start))[7::8])
            for pages in re.finditer(b"\x01+", present):
                yield (start + pages.start()) * page_bytes, (start + pages.end()) * page_bytes
