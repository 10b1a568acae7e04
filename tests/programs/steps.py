"""The steps of a program. Each chooses a call, has it made, and tells the model what it has done.

To add a call, give `Side` a method, and write a step here. A step that cannot be taken does nothing.
"""

import mmap
import os
from collections.abc import Callable

from model import File, Mapping, Open, Process
from processes import PROCESSES_MAX, Finding
from program import Program

NAMES = ["a", "a", "a", "b", "c"]
PAGE = mmap.PAGESIZE
DESCRIPTORS_MAX = 5

Step = Callable[[Program, Process], None]
# Each step, as often as its weight says.
STEPS: list[Step] = []


def step(weight: int) -> Callable[[Step], Step]:
    def register(function: Step) -> Step:
        STEPS.extend([function] * weight)
        return function

    return register


def on_descriptor(weight: int) -> Callable[[Callable[[Program, Process, int], None]], Step]:
    """Like `step`, for one that needs the slot of a descriptor."""

    def register(function: Callable[[Program, Process, int], None]) -> Step:
        def with_slot(program: Program, process: Process) -> None:
            if process.fds:
                function(program, process, program.random.choice(list(process.fds)))

        return step(weight)(with_slot)

    return register


def new_slot(program: Program) -> int:
    return len(program.log)


def some_size(program: Program) -> int:
    """A length or an offset: small, close to the end of a page, or anywhere in a few pages."""
    rng = program.random
    near_page = rng.randint(1, 2) * PAGE + rng.randint(-2, 2)
    return rng.choice([rng.randrange(20), rng.randrange(200), near_page, rng.randrange(3 * PAGE)])


def some_name(program: Program) -> str:
    return program.random.choice(NAMES + 2 * program.model.temporaries)


def some_data(program: Program, size: int) -> bytes:
    """Bytes that show which call has written them."""
    return (f"{len(program.log)}.".encode() * size)[:size]


@step(12)
def open_file(program: Program, process: Process) -> None:
    rng = program.random
    name, flags = some_name(program), rng.choice([os.O_RDONLY, *[os.O_WRONLY, os.O_RDWR] * 2])
    for flag, chance in [
        (os.O_CREAT, 0.8),
        (os.O_APPEND, 0.35),
        (os.O_TRUNC, 0.3),
        (os.O_EXCL, 0.05),
        (os.O_SYNC, 0.02),
        (os.O_DSYNC, 0.02),
        (os.O_DIRECT, 0.05),
    ]:
        flags |= flag if rng.random() < chance else 0
    open_as(program, process, name, flags)


@step(4)
def open_temporary(program: Program, process: Process) -> None:
    rng, pid = program.random, program.processes.pids[process.number]
    flags = rng.choice([os.O_WRONLY, os.O_RDWR, os.O_WRONLY | os.O_APPEND])
    open_as(program, process, f"{rng.choice(NAMES)}.tmp.{pid}", flags | os.O_CREAT | os.O_EXCL)


def open_as(program: Program, process: Process, name: str, flags: int) -> None:
    model, slot = program.model, new_slot(program)
    if len(process.fds) >= DESCRIPTORS_MAX or not program.call(process, "open", slot, name, flags):
        return
    if name not in model.names:
        model.names[name] = File.at(program.local / name)
        model.files.append(model.names[name])
    file = model.names[name]
    opened = process.fds[slot] = Open(file, flags, appends=bool(flags & os.O_APPEND))
    file.opens.append(opened)
    if flags & os.O_TRUNC:
        opened.written = file.note_write()


@on_descriptor(24)
def write(program: Program, process: Process, slot: int) -> None:
    opened, data = process.fds[slot], some_data(program, some_size(program))
    file, before = opened.file, program.changes()
    name, args = program.random.choice(
        [("write", []), ("write", []), *[(it, [some_size(program)]) for it in ["writev", "pwrite"]]]
    )
    if not program.call(process, name, slot, data, *args) or not data:
        return
    opened.written, opened.has_new_flags = file.note_write(), False
    if opened.appends or opened.flags & os.O_DSYNC:
        file.has_published(opened.written)
    if opened.appends and not opened.is_cut_at_pages:
        file.has_stores = False
        changes = program.changes() - before
        if changes > 1 and not (program.model.has_late_changes or program.model.temporaries):
            raise Finding(f"the append has taken {changes} changes")


@on_descriptor(10)
def read(program: Program, process: Process, slot: int) -> None:
    name, args = program.random.choice(
        [
            ("read", [some_size(program)]),
            ("pread", [some_size(program), some_size(program)]),
            ("pread", [process.fds[slot].file.size + 1, 0]),
            ("sendfile", []),
            ("fstat", []),
        ]
    )
    program.call(process, name, slot, *args)


@on_descriptor(4)
def seek(program: Program, process: Process, slot: int) -> None:
    offset = program.random.choice([0, some_size(program), -some_size(program)])
    whence = program.random.choice([os.SEEK_SET, os.SEEK_CUR, os.SEEK_END])
    program.call(process, "seek", slot, offset, whence)


@on_descriptor(4)
def ftruncate(program: Program, process: Process, slot: int) -> None:
    opened = process.fds[slot]
    if program.call(process, "ftruncate", slot, program.random.choice([0, some_size(program)])):
        opened.written = opened.file.note_write()


@on_descriptor(3)
def set_append(program: Program, process: Process, slot: int) -> None:
    opened = process.fds[slot]
    opened.appends, opened.has_new_flags = not opened.appends, True
    program.call(process, "set_append", slot, opened.appends)


@on_descriptor(2)
def fsync(program: Program, process: Process, slot: int) -> None:
    opened = process.fds[slot]
    program.call(process, "fsync", slot)
    # "Publishing writes": without writes of its own, it publishes those of all others.
    has_own = opened.written > opened.file.most
    opened.file.has_published(opened.written)
    if not has_own:
        opened.file.may_publish(opened.file.latest)


@on_descriptor(3)
def dup(program: Program, process: Process, slot: int) -> None:
    if len(process.fds) < DESCRIPTORS_MAX:
        new = new_slot(program)
        program.call(process, "dup", slot, new)
        process.fds[new] = process.fds[slot]


@on_descriptor(9)
def close(program: Program, process: Process, slot: int) -> None:
    program.call(process, "close", slot)
    program.model.note_closed(process, process.fds.pop(slot))


@step(2)
def fork(program: Program, process: Process) -> None:
    free = set(range(PROCESSES_MAX)) - {it.number for it in program.model.processes}
    if free:
        program.note(process, "fork", min(free))
        program.processes.fork(process.number, min(free))
        program.model.processes.append(Process(min(free), dict(process.fds), dict(process.maps)))


def end_process(program: Program, process: Process) -> None:
    program.note(process, "exit")
    program.processes.exit(process.number)
    program.model.processes.remove(process)
    for opened in process.fds.values():
        program.model.note_closed(process, opened)
    for mapping in process.maps.values():
        program.model.note_released(mapping.opened)


@step(2)
def exit_early(program: Program, process: Process) -> None:
    if len(program.model.processes) > 1:
        end_process(program, process)


@on_descriptor(4)
def map_file(program: Program, process: Process, slot: int) -> None:
    rng, opened, new = program.random, process.fds[slot], new_slot(program)
    is_shared = rng.random() < 0.8 and opened.can_share_mapping
    mapping = Mapping(opened, rng.randint(1, 4) * PAGE, is_shared and rng.random() < 0.8)
    protection = mmap.PROT_READ | (mmap.PROT_WRITE if mapping.is_writable else 0)
    flags = mmap.MAP_SHARED if is_shared else mmap.MAP_PRIVATE
    if program.call(process, "map", slot, new, mapping.length, protection, flags):
        process.maps[new] = mapping


@step(12)
def use_mapping(program: Program, process: Process) -> None:
    if not process.maps:
        return
    rng = program.random
    slot = rng.choice(list(process.maps))
    mapping, name = process.maps[slot], rng.choice([*["load", "store"] * 3, "msync", "unmap"])
    file = mapping.opened.file
    # Beyond the end of the file, a process gets a signal.
    end = min(mapping.length, file.size)
    if name == "load":
        program.call(process, name, slot, end)
    elif name == "store" and mapping.is_writable and end > 0:
        offset = rng.randrange(end)
        data = some_data(program, min(some_size(program), end - offset))
        program.call(process, name, slot, data, offset)
        file.note_write()
        file.has_stores = program.model.has_late_changes = True
    elif name == "msync":
        program.call(process, name, slot)
        file.may_publish(file.latest)
    elif name == "unmap":
        program.call(process, name, slot)
        program.model.note_released(process.maps.pop(slot).opened)


@step(6)
def look(program: Program, process: Process) -> None:
    name = some_name(program)
    call, args = program.random.choice([("cat", [name])] * 3 + [("stat", [name]), ("names", [])])
    program.call(process, call, *args)


@step(2)
def truncate(program: Program, process: Process) -> None:
    name = some_name(program)
    if program.call(process, "truncate", name, program.random.choice([0, some_size(program)])):
        file = program.model.names[name]
        file.has_published(file.note_write())


@step(2)
def rename(program: Program, process: Process) -> None:
    rename_to(program, process, some_name(program), some_name(program))


@step(4)
def save(program: Program, process: Process) -> None:
    if program.model.temporaries:
        name = program.random.choice(program.model.temporaries)
        rename_to(program, process, name, name.split(".tmp.")[0])


def rename_to(program: Program, process: Process, old: str, new: str) -> None:
    names = program.model.names
    if program.call(process, "rename", old, new) and old != new:
        file = names[new] = names.pop(old)
        file.has_published(file.latest)


@step(1)
def unlink(program: Program, process: Process) -> None:
    name = some_name(program)
    if program.call(process, "unlink", name):
        del program.model.names[name]
