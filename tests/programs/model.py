"""What a program has open, and which states of its files another node may show.

The local disk says what each call returns. All that the mount may do otherwise is here and in
`steps.py`, under the heading of docs/reference/posix.md that allows it.
"""

import os
from dataclasses import dataclass, field
from pathlib import Path

from processes import FILE_MAX

IS_OLD_KERNEL = tuple(map(int, os.uname().release.split(".")[:2])) < (6, 6)


@dataclass(eq=False)
class File:
    """A file, with each content that it has had on the local disk.

    "Publishing writes": another node shows one of the states from `least` to `most`. It must come
    to show `due` without a further call.
    """

    fd: int
    states: list[bytes] = field(default_factory=lambda: [b""])
    least: int = 0
    due: int = 0
    most: int = 0
    # "Publishing writes": a store counts as written when the kernel passes it on.
    has_stores: bool = False
    opens: list["Open"] = field(default_factory=list)

    @classmethod
    def at(cls, path: Path) -> "File":
        return cls(os.open(path, os.O_RDONLY))

    @property
    def size(self) -> int:
        return len(self.states[-1])

    @property
    def latest(self) -> int:
        return len(self.states) - 1

    def note_write(self) -> int:
        """Returns the number of the new state."""
        self.states.append(os.pread(self.fd, FILE_MAX, 0))
        return self.latest

    def may_publish(self, state: int) -> None:
        self.most = max(self.most, state)

    def will_publish(self, state: int) -> None:
        self.may_publish(state)
        self.due = max(self.due, state)

    def has_published(self, state: int) -> None:
        self.will_publish(state)
        self.least = max(self.least, state)


@dataclass(eq=False)
class Open:
    """An open file, which the copies of a descriptor and its mappings share."""

    file: File
    flags: int
    appends: bool
    # The state after its last write.
    written: int = 0
    # Whether F_SETFL has changed it since.
    has_new_flags: bool = False

    @property
    def access(self) -> int:
        return self.flags & os.O_ACCMODE

    @property
    def is_cut_at_pages(self) -> bool:
        """Whether one append can arrive in two parts ("Older kernels")."""
        return IS_OLD_KERNEL and self.access == os.O_RDWR and not self.flags & os.O_APPEND

    @property
    def can_share_mapping(self) -> bool:
        """Whether `MAP_SHARED` is sure to work ("Older kernels")."""
        return not IS_OLD_KERNEL or self.is_cut_at_pages


@dataclass(frozen=True)
class Mapping:
    opened: Open
    length: int
    is_writable: bool


@dataclass
class Process:
    number: int
    fds: dict[int, Open] = field(default_factory=dict)
    maps: dict[int, Mapping] = field(default_factory=dict)


@dataclass
class Model:
    processes: list[Process] = field(default_factory=lambda: [Process(0)])
    names: dict[str, File] = field(default_factory=dict)
    files: list[File] = field(default_factory=list)
    # Whether a release, for which no call waits, may still make a change.
    has_late_changes: bool = False

    @property
    def temporaries(self) -> list[str]:
        """The files that other nodes need not show yet ("Saving in one change")."""
        return [it for it in self.names if ".tmp." in it]

    def holders(self, opened: Open) -> list[Process]:
        return [it for it in self.processes if opened in it.fds.values()]

    def is_mapped(self, opened: Open) -> bool:
        return any(it.opened is opened for each in self.processes for it in each.maps.values())

    def note_closed(self, process: Process, opened: Open) -> None:
        """The close of the last copy publishes, within the limits ("Publishing writes")."""
        file, holders = opened.file, self.holders(opened)
        # The daemon can confuse the descriptors of a file that is open twice in the same way.
        is_plain = all(it is opened or it.access != opened.access for it in file.opens)
        if holders:
            if process not in holders or not is_plain or opened.has_new_flags:
                file.may_publish(opened.written)
        elif is_plain:
            file.has_published(opened.written)
        else:
            file.may_publish(opened.written)
            self.has_late_changes |= opened.written > file.least
        self.note_released(opened)

    def note_released(self, opened: Open) -> None:
        """Ends an open file if it has neither a descriptor nor a mapping left."""
        if opened in opened.file.opens and not self.holders(opened) and not self.is_mapped(opened):
            opened.file.opens.remove(opened)
            opened.file.will_publish(opened.written)
