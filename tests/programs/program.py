"""One run of a program: compares each result with the local disk's, and looks at another node."""

import os
import random
import sqlite3
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from model import File, Model, Process
from processes import DEADLINE, Finding, Processes


@dataclass(frozen=True)
class Places:
    mount: Path
    local: Path
    # The same directory on another node, and the database of this one.
    other: Path | None
    database: sqlite3.Connection | None


def brief(value: object) -> str:
    if isinstance(value, bytes) and len(value) > 24:
        return f"{len(value)} bytes {value[:8]!r}...{value[-8:]!r}"
    return repr(value)


def difference(found: object, wanted: object) -> str:
    text = f"{brief(found)} instead of {brief(wanted)}"
    if isinstance(found, bytes) and isinstance(wanted, bytes):
        same = len(os.path.commonprefix([found, wanted]))
        return f"{text}; at {same}, {found[same:][:12]!r} instead of {wanted[same:][:12]!r}"
    return text


def eventually(check: Callable[[], None]) -> None:
    """Waits for a change that no call waits for."""
    end = time.monotonic() + DEADLINE
    while time.monotonic() < end:
        try:
            return check()
        except Finding:
            time.sleep(0.001)
    check()


class Program:
    """Runs in a new directory that is named after its seed."""

    def __init__(self, places: Places, seed: int) -> None:
        self.random = random.Random(seed)
        self.mount = places.mount / str(seed)
        self.local = places.local / str(seed)
        self.other = places.other and places.other / str(seed)
        self.database = places.database
        self.local.mkdir()
        self.mount.mkdir()
        self.processes = Processes(self.mount, self.local)
        self.model = Model()
        self.log: list[str] = []

    def note(self, process: Process, name: str, *args: object) -> None:
        self.log.append(f"process {process.number}: {name}({', '.join(map(brief, args))})")

    def call(self, process: Process, name: str, *args: object) -> bool:
        """Makes a call of `Side` on both sides. Returns whether it has succeeded."""
        self.note(process, name, *args)
        found, wanted = self.processes.call(process.number, name, args)
        self.log[-1] += f" = {brief(wanted)}"
        if found != wanted:
            raise Finding(f"the mount returns {difference(found, wanted)}")
        return not isinstance(wanted, str)

    def changes(self) -> int:
        """How many changes the tree has had, if that is known."""
        if not self.database:
            return 0
        [(version,)] = self.database.execute("SELECT version FROM tree WHERE inode = 0")
        return int(version)

    def check_other_node(self) -> None:
        if not self.other:
            return
        names = sorted(set(os.listdir(self.other)) - set(self.model.temporaries))
        wanted = sorted(set(self.model.names) - set(self.model.temporaries))
        if names != wanted:
            raise Finding(f"the other node lists {difference(names, wanted)}")
        for name in wanted:
            file = self.model.names[name]
            if not file.has_stores:
                self.check_state(self.other / name, file)

    def check_state(self, path: Path, file: File) -> None:
        def check(least: int) -> None:
            found = path.read_bytes()
            if found not in file.states[least : file.most + 1]:
                wanted = difference(found, file.states[file.most])
                raise Finding(f"the other node shows '{path.name}' with {wanted}")
            file.least = file.states.index(found, least)

        check(file.least)
        if file.least < file.due:
            eventually(lambda: check(file.due))

    def check_end(self) -> None:
        """Once all processes have ended, both nodes must show each file as the local disk has it."""
        for root in filter(None, [self.mount, self.other]):
            for name, file in self.model.names.items():
                if not (root / name).exists():
                    raise Finding(f"{root / name} is missing in the end")
                found = (root / name).read_bytes()
                if found != file.states[-1]:
                    raise Finding(f"{root / name} ends with {difference(found, file.states[-1])}")

    def end(self) -> None:
        self.processes.end()
        for file in self.model.files:
            os.close(file.fd)
