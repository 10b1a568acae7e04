#!/usr/bin/env python3
"""Runs tests from one queue, each in its own process, and reports their times and counts.

Each line of the plan, which is read from standard input, selects tests or gives a command:

    POOL[:PLACES] [VARIABLE=VALUE]... SUITE [ARGUMENT]...
    POOL[:PLACES] [VARIABLE=VALUE]... -- COMMAND [ARGUMENT]...

The arguments of a suite are those of Rust's test harness. The unit tests of all packages are the
suite 'units'. A test that an earlier line has selected with the same variables is not repeated,
and the suite '*' has the tests that no earlier line has selected at all. A command counts as one
test. Tests begin in the order of the plan, as soon as their pool has so many free places.
"""

import argparse
import hashlib
import json
import os
import re
import select
import shlex
import signal
import subprocess
import sys
import time
from collections import Counter, deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

CORES = len(os.sched_getaffinity(0))
# The pools and their places. No pool has a lower priority, so other work starves none.
POOLS = {
    # These judge time, and run before all others.
    "alone": 1,
    # Their messaging daemons have real-time priority, and a busy ring takes a whole core.
    "rings": min(max(CORES // 2, 1), 3),
    # These mostly wait for tokens, timeouts and locks.
    "hosts": min(2 * CORES + 1, 12),
    # These keep a core busy.
    "cores": CORES,
}


@dataclass(frozen=True)
class Program:
    """A test program that Cargo has built."""

    suite: str
    label: str
    path: Path
    directory: Path

    def tests(self, arguments: list[str]) -> list[str]:
        command = [str(self.path), "--list", *arguments]
        listed = subprocess.check_output(command, cwd=self.directory, text=True, timeout=600)
        return re.findall(r"^(.*): test$", listed, re.MULTILINE)

    def digest(self) -> str:
        return hashlib.sha256(self.path.read_bytes()).hexdigest()


@dataclass
class Test:
    name: str
    pool: str
    places: int
    variables: dict[str, str]
    command: list[str]
    # None for a command.
    program: Program | None = None
    seconds: float = 0
    cpu_seconds: float = 0
    failure: str | None = None
    skipped: str | None = None

    def __str__(self) -> str:
        return " ".join([self.name, *map("=".join, self.variables.items())])

    def judge(self, code: int, output: str) -> None:
        if code != 0:
            self.failure = f"exit code {code}" if code > 0 else f"signal {-code}"
        elif not self.program:
            return
        elif "running 1 test\n" not in output:
            self.failure = "it did not run"
        elif found := re.search(r"^skipped: (.*)", output, re.MULTILINE):
            self.skipped = found[1]
        elif found := re.search(r"^test \S+ \.\.\. ignored,? ?(.*)", output, re.MULTILINE):
            self.skipped = f"left to --long: {found[1]}"


def read_programs(messages: str) -> Iterator[Program]:
    for message in map(json.loads, messages.strip().splitlines()):
        if message.get("executable") and message["profile"]["test"]:
            name = message["target"]["name"]
            is_suite = message["target"]["kind"] == ["test"]
            suite, label = (name, name) if is_suite else ("units", f"units of {name}")
            directory = Path(message["manifest_path"]).parent
            yield Program(suite, label, Path(message["executable"]), directory)


def read_line(line: str, programs: list[Program]) -> tuple[str, list[Test]]:
    """The suite of a line of the plan, and its tests."""
    first, *words = shlex.split(line)
    pool, _, wanted = first.partition(":")
    places = min(int(wanted or 1), POOLS[pool])
    variables = {}
    while found := re.fullmatch(r"([A-Z_]+)=(.*)", words[0]):
        variables[found[1]] = found[2]
        del words[0]
    suite, *arguments = words
    if suite == "--":
        name = " ".join([Path(arguments[0]).name, *arguments[1:]])
        return suite, [Test(name, pool, places, variables, arguments)]
    tests = []
    # With one thread, the harness would begin the line in which a test says that it is skipped.
    options = ["--exact", "--nocapture", "--test-threads=2", *{"--ignored"}.intersection(arguments)]
    for program in programs:
        for name in program.tests(arguments) if suite in (program.suite, "*") else []:
            command = [str(program.path), name, *options]
            test = Test(f"{program.label}: {name}", pool, places, variables, command, program)
            tests.append(test)
    if not tests and suite != "*":
        sys.exit(f"this line of the plan selects no test: {line}")
    return suite, tests


def read_plan(lines: Iterable[str], programs: list[Program]) -> list[Test]:
    plan: list[Test] = []
    # By command, the variables with which it runs.
    selected: dict[tuple[str, ...], list[dict[str, str]]] = {}
    for line in map(str.strip, lines):
        if not line or line.startswith("#"):
            continue
        suite, tests = read_line(line, programs)
        for test in tests:
            earlier = selected.setdefault(tuple(test.command), [])
            if not (earlier if suite == "*" else test.variables in earlier):
                earlier.append(test.variables)
                plan.append(test)
    # An ignored test that another line runs is not skipped.
    return [test for test in plan if (*test.command, "--ignored") not in selected]


class Process:
    """A running test."""

    def __init__(self, test: Test) -> None:
        self.test = test
        self.begun = time.monotonic()
        self.output = os.memfd_create("output")
        # A suite that finds this variable starts no further process for the test.
        alone = {"PMXCFS_TEST_ALONE": "1"} if test.program else {}
        self.child = subprocess.Popen(
            test.command,
            cwd=test.program.directory if test.program else None,
            env=os.environ | alone | test.variables,
            stdin=subprocess.DEVNULL,
            stdout=self.output,
            stderr=self.output,
            # Linux shares the cores by session, so a test with many threads starves no other.
            start_new_session=True,
        )
        self.descriptor = os.pidfd_open(self.child.pid)

    def fileno(self) -> int:
        """Readable when the test has ended."""
        return self.descriptor

    def kill(self) -> None:
        os.killpg(self.child.pid, signal.SIGKILL)

    def finish(self, hang: str | None = None) -> None:
        """Ends what is left of the test. One that hangs may be stuck in the kernel for good."""
        test = self.test
        self.kill()
        os.close(self.descriptor)
        test.seconds = time.monotonic() - self.begun
        with open(self.output, errors="replace") as file:
            file.seek(0)
            output = file.read()
        if hang:
            test.failure = hang
        else:
            _, status, usage = os.wait4(self.child.pid, 0)
            self.child.returncode = os.waitstatus_to_exitcode(status)
            test.cpu_seconds = usage.ru_utime + usage.ru_stime
            test.judge(self.child.returncode, output)
        if test.failure or not test.program:
            print(f"--- {test}: {test.failure or 'passed'}\n{output}", flush=True)


@dataclass
class Queue:
    waiting: dict[str, deque[Test]]
    running: list[Process] = field(default_factory=list)

    def taken(self, pool: str) -> int:
        return sum(it.test.places for it in self.running if it.test.pool == pool)

    def room(self, pool: str) -> int:
        is_computing = self.waiting["cores"] or self.taken("cores")
        # On their own, the tests of hosts would leave the cores idle a quarter of the time.
        spare = 2 if pool == "hosts" and not is_computing else 0
        return POOLS[pool] + spare - self.taken(pool)

    def fill(self) -> None:
        for pool, tests in self.waiting.items():
            while tests and tests[0].places <= self.room(pool):
                self.running.append(Process(tests.popleft()))

    def __len__(self) -> int:
        return len(self.running) + sum(map(len, self.waiting.values()))


def run(tests: list[Test], silence: int) -> None:
    """If no test ends for `silence` seconds, those that are running hang, and the run is over."""
    queue = Queue({pool: deque(test for test in tests if test.pool == pool) for pool in POOLS})
    begun = ended = told = time.monotonic()
    try:
        while queue:
            queue.fill()
            if time.monotonic() >= told + 60:
                told, oldest = time.monotonic(), queue.running[0].test
                print(f"{told - begun:.0f} s: {len(queue)} left; oldest: {oldest}", flush=True)
            pause = max(min(ended + silence, told + 60) - time.monotonic(), 0)
            done, hang = select.select(queue.running, [], [], pause)[0], None
            if not done and time.monotonic() >= ended + silence:
                done, hang = list(queue.running), f"killed, since no test has ended for {silence} s"
                for waiting in queue.waiting.values():
                    while waiting:
                        waiting.pop().skipped = "an earlier test has hung"
            for process in done:
                queue.running.remove(process)
                process.finish(hang)
                ended = time.monotonic()
    finally:
        for process in queue.running:
            process.kill()


def idle_seconds() -> float:
    """For how long the machine's cores have been idle, on average."""
    return float(Path("/proc/uptime").read_text().split()[1]) / (os.cpu_count() or 1)


def report(tests: list[Test], seconds: float, idle: float) -> None:
    print("=== slowest tests: seconds, and seconds of CPU time")
    for test in sorted(tests, key=lambda test: -test.seconds)[:20]:
        print(f"{test.seconds:5.0f} {test.cpu_seconds:5.0f} {test}")
    print("=== seconds of CPU time")
    cpu: dict[str, float] = {}
    for test in tests:
        name = test.program.suite if test.program else test.name.split()[0]
        cpu[name] = cpu.get(name, 0) + test.cpu_seconds
    for name in sorted(cpu, key=lambda name: -cpu[name]):
        print(f"{cpu[name]:5.0f} {name}")
    print(f"the tests took {seconds:.0f} s, of which the cores were idle for {idle:.0f} s")
    print("=== counts")
    reasons = Counter(test.skipped for test in tests if test.skipped)
    for reason, count in sorted(reasons.items()):
        print(f"{count:4} skipped: {reason}")
    failed = [test for test in tests if test.failure]
    skipped = sum(reasons.values())
    passed = len(tests) - len(failed) - skipped
    print(f"tests: {passed} passed, {len(failed)} failed, {skipped} skipped", flush=True)
    for test in failed:
        print(f"failed: {test} ({test.failure})", file=sys.stderr)


def receipt(program: Program) -> Path:
    """The file with the digest of the program, once all its tests have passed."""
    return program.path.with_suffix(".passed")


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("build", type=Path, help="a file with the JSON messages of Cargo")
    parser.add_argument(
        "--once",
        action="append",
        default=[],
        metavar="SUITE",
        help="skip this suite if the same program has passed before; the plan must have all of it",
    )
    options = parser.parse_args()
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda received, _: sys.exit(128 + received))
    programs = sorted(read_programs(options.build.read_text()), key=lambda it: it.label)
    tests = read_plan(sys.stdin, programs)

    digests = {it: it.digest() for it in programs if it.suite in options.once}
    for program, digest in digests.items():
        if receipt(program).exists() and receipt(program).read_text() == digest:
            for test in tests:
                if test.program == program:
                    test.skipped = f"the same program '{program.suite}' has passed before"
    due = [test for test in tests if not test.skipped]

    silence = int(os.environ.get("PMXCFS_SILENCE_SECONDS", "600"))
    begun, idle = time.monotonic(), idle_seconds()
    run([test for test in due if test.pool == "alone"], silence)
    run([test for test in due if test.pool != "alone"], silence)
    for program, digest in digests.items():
        if all(test.seconds and not test.failure for test in tests if test.program == program):
            receipt(program).write_text(digest)
    report(tests, time.monotonic() - begun, idle_seconds() - idle)
    return int(any(test.failure for test in tests))


if __name__ == "__main__":
    sys.exit(main())
