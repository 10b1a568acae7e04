"""The processes of a program. Each makes every call twice: on the mount, and on a local disk."""

import ctypes
import errno
import fcntl
import os
import select
import signal
import traceback
from multiprocessing.connection import Connection, Pipe
from pathlib import Path
from typing import NoReturn

PROCESSES_MAX = 4
# Seconds after which a call counts as hanging.
DEADLINE = 60
FILE_MAX = 1 << 20

# Python's own mappings keep a copy of the descriptor.
LIBC = ctypes.CDLL(None, use_errno=True)
LIBC.mmap.restype = ctypes.c_ssize_t
LIBC.mmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t, *[ctypes.c_int] * 3, ctypes.c_long]
LIBC.munmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t]
LIBC.msync.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int]
MS_SYNC = 4


class Finding(Exception):
    """The mount has done something that a local disk does not, and that the manual does not list."""


def checked(result: int) -> int:
    if result == -1:
        raise OSError(ctypes.get_errno(), "")
    return result


class Side:
    """The calls of one process in one directory. Descriptors and mappings go by their slots."""

    def __init__(self, root: Path, ignored_flags: int) -> None:
        self.root = root
        self.ignored_flags = ignored_flags
        self.fds: dict[int, int] = {}
        self.maps: dict[int, tuple[int, int]] = {}

    def open(self, slot: int, name: str, flags: int) -> None:
        self.fds[slot] = os.open(self.root / name, flags & ~self.ignored_flags, 0o640)

    def close(self, slot: int) -> None:
        os.close(self.fds.pop(slot))

    def dup(self, slot: int, new: int) -> None:
        self.fds[new] = os.dup(self.fds[slot])

    def set_append(self, slot: int, is_set: bool) -> None:
        flags = fcntl.fcntl(self.fds[slot], fcntl.F_GETFL) & ~os.O_APPEND
        fcntl.fcntl(self.fds[slot], fcntl.F_SETFL, flags | (os.O_APPEND if is_set else 0))

    def write(self, slot: int, data: bytes) -> int:
        return os.write(self.fds[slot], data)

    def writev(self, slot: int, data: bytes, cut: int) -> int:
        return os.writev(self.fds[slot], [data[:cut], data[cut:]])

    def pwrite(self, slot: int, data: bytes, offset: int) -> int:
        return os.pwrite(self.fds[slot], data, offset)

    def read(self, slot: int, count: int) -> bytes:
        return os.read(self.fds[slot], count)

    def pread(self, slot: int, count: int, offset: int) -> bytes:
        return os.pread(self.fds[slot], count, offset)

    def sendfile(self, slot: int) -> bytes:
        """Reads the kernel's pages, even through a descriptor whose reads bypass them."""
        with open(os.memfd_create("sent"), "rb") as copy:
            os.sendfile(copy.fileno(), self.fds[slot], 0, FILE_MAX)
            return os.pread(copy.fileno(), FILE_MAX, 0)

    def seek(self, slot: int, offset: int, whence: int) -> int:
        return os.lseek(self.fds[slot], offset, whence)

    def ftruncate(self, slot: int, size: int) -> None:
        os.ftruncate(self.fds[slot], size)

    def fsync(self, slot: int) -> None:
        os.fsync(self.fds[slot])

    def fstat(self, slot: int) -> tuple[int, int]:
        found = os.fstat(self.fds[slot])
        return found.st_size, found.st_nlink

    def map(self, slot: int, new: int, length: int, protection: int, flags: int) -> None:
        address = checked(LIBC.mmap(None, length, protection, flags, self.fds[slot], 0))
        self.maps[new] = address, length

    def load(self, slot: int, count: int) -> bytes:
        return ctypes.string_at(self.maps[slot][0], count)

    def store(self, slot: int, data: bytes, offset: int) -> None:
        ctypes.memmove(self.maps[slot][0] + offset, data, len(data))

    def msync(self, slot: int) -> None:
        checked(LIBC.msync(*self.maps[slot], MS_SYNC))

    def unmap(self, slot: int) -> None:
        checked(LIBC.munmap(*self.maps.pop(slot)))

    def cat(self, name: str) -> bytes:
        return (self.root / name).read_bytes()

    def stat(self, name: str) -> int:
        return (self.root / name).stat().st_size

    def truncate(self, name: str, size: int) -> None:
        os.truncate(self.root / name, size)

    def rename(self, name: str, new: str) -> None:
        os.rename(self.root / name, self.root / new)

    def unlink(self, name: str) -> None:
        os.unlink(self.root / name)

    def names(self) -> list[str]:
        return sorted(os.listdir(self.root))

    def call(self, name: str, args: tuple[object, ...]) -> object:
        """The result of a call, or the name of its error."""
        try:
            return getattr(self, name)(*args)
        except OSError as error:
            return errno.errorcode[error.errno or 0]


class Processes:
    """Has the processes of one program, which go by numbers, make one call at a time."""

    def __init__(self, mount: Path, local: Path) -> None:
        self.channels = [Pipe() for _ in range(PROCESSES_MAX)]
        # A disk takes O_DIRECT only for whole blocks, and the flag changes no result.
        self.sides = Side(mount, 0), Side(local, os.O_DIRECT)
        # A process is not asked to wait for its children, and neither is this one.
        signal.signal(signal.SIGCHLD, signal.SIG_IGN)
        self.pids = {0: self.spawn(0)}
        self.pidfds = {0: os.pidfd_open(self.pids[0])}

    def spawn(self, number: int) -> int:
        return os.fork() or self.serve(self.channels[number][1])

    def serve(self, channel: Connection) -> NoReturn:
        try:
            while (order := channel.recv())[0] != "exit":
                name, args = order
                if name == "fork":
                    channel.send(self.spawn(*args))
                else:
                    channel.send([side.call(name, args) for side in self.sides])
        except Exception:
            traceback.print_exc()
            raise
        finally:
            os._exit(0)

    def ask(self, number: int, name: str, args: tuple[object, ...]) -> Connection:
        """Sends an order, and waits for its answer, or after 'exit' for the end of the process."""
        channel = self.channels[number][0]
        channel.send((name, args))
        ready = select.select([channel.fileno(), self.pidfds[number]], [], [], DEADLINE)[0]
        if not ready:
            raise Finding("the call hangs")
        if channel.fileno() not in ready and name != "exit":
            raise Finding("the process has died")
        return channel

    def call(self, number: int, name: str, args: tuple[object, ...]) -> tuple[object, object]:
        """The results on the mount and on the local disk."""
        on_mount, on_disk = self.ask(number, name, args).recv()
        return on_mount, on_disk

    def fork(self, number: int, child: int) -> None:
        self.pids[child] = self.ask(number, "fork", (child,)).recv()
        self.pidfds[child] = os.pidfd_open(self.pids[child])

    def exit(self, number: int) -> None:
        self.ask(number, "exit", ())
        os.close(self.pidfds.pop(number))

    def end(self) -> None:
        """Kills the processes that a finding has left."""
        for pidfd in self.pidfds.values():
            if not select.select([pidfd], [], [], 0)[0]:
                signal.pidfd_send_signal(pidfd, signal.SIGKILL)
            os.close(pidfd)
        for ends in self.channels:
            for end in ends:
                end.close()
