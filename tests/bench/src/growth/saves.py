"""Saves files in /etc/pve from a process that has many of something else: saves.py KIND AMOUNT.

Prints the figures of `bench growth`. For mounts, it needs a mount namespace of its own.
"""

import ctypes
import os
import resource
import socket
import sys
import tempfile
import time

SAVES = 100


def create(path: str) -> int:
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
    os.write(descriptor, b"x" * 400)
    return descriptor


def mount(path: str) -> None:
    os.mkdir(path)
    if ctypes.CDLL(None, use_errno=True).mount(b"none", path.encode(), b"tmpfs", 0, None):
        raise OSError(ctypes.get_errno(), "cannot mount", path)


def report(begun: float, jobs: int) -> None:
    print(f"seconds {time.perf_counter() - begun}\njobs {jobs}")


def close_written_files(directory: str, amount: int) -> None:
    descriptors = [create(f"{directory}/{number}") for number in range(amount)]
    begun = time.perf_counter()
    for descriptor in descriptors:
        os.close(descriptor)
    report(begun, amount)


def save_beside(directory: str, kind: str, amount: int) -> None:
    scratch = tempfile.mkdtemp(dir="/run")
    for number in range(amount):
        if kind == "sockets":
            socket.socket(socket.AF_UNIX).detach()
        elif kind == "descriptors":
            create(f"{scratch}/{number}")
        elif kind == "mounts":
            mount(f"{scratch}/{number}")
        else:
            sys.exit(f"unknown kind '{kind}'")
    begun = time.perf_counter()
    for number in range(SAVES):
        descriptor = create(f"{directory}/{number}")
        if kind == "mounts":
            # They matter only while a copy of the descriptor is open, as with a shell's `>`.
            os.close(os.dup(descriptor))
        os.close(descriptor)
    report(begun, SAVES)


def main() -> None:
    kind, amount = sys.argv[1], int(sys.argv[2])
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    directory = f"/etc/pve/work/{os.environ['NEW']}"
    os.mkdir(directory)
    if kind == "written":
        close_written_files(directory, amount)
    else:
        save_beside(directory, kind, amount)


main()
