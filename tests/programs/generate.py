"""Runs random programs on the mount and on a local disk, and reports where the two differ.

Each program has a seed, and leaves its files in a directory of that name on both sides, so that
the caller can compare them again after a restart. It needs root, and the daemon's PID namespace.
"""

import argparse
import sqlite3
import sys
from pathlib import Path

from processes import Finding
from program import Places, Program, eventually
from steps import STEPS, end_process, open_file, save, write

CALLS = 60


def run(program: Program) -> None:
    rng, processes = program.random, program.model.processes
    # Leaving steps out lets the others meet more often.
    optional = [it for it in dict.fromkeys(STEPS) if it not in (open_file, write)]
    left_out = rng.sample(optional, rng.randrange(8))
    steps = [it for it in STEPS if it not in left_out]
    for _ in range(4 * CALLS):
        calls = len(program.log)
        rng.choice(steps)(program, rng.choice(processes))
        if len(program.log) > calls:
            program.check_other_node()
        if len(program.log) >= CALLS:
            break
    # A temporary file that is left behind reaches the other node only after a second.
    while program.model.temporaries and rng.random() < 0.9:
        save(program, rng.choice(processes))
        program.check_other_node()
    while processes:
        end_process(program, rng.choice(processes))
        program.check_other_node()
    eventually(program.check_end)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mount", type=Path, help="a directory in the mount")
    parser.add_argument("local", type=Path, help="a directory on a local file system")
    parser.add_argument("--other", type=Path, help="the first directory on another node")
    parser.add_argument("--database", help="that of this node, in which changes are counted")
    parser.add_argument("--seed", type=int, default=1, help="that of the first program")
    parser.add_argument("--programs", type=int, default=1)
    args = parser.parse_args()
    database = args.database and sqlite3.connect(f"file:{args.database}?mode=ro", uri=True)
    places = Places(args.mount, args.local, args.other, database)
    for seed in range(args.seed, args.seed + args.programs):
        program = Program(places, seed)
        try:
            run(program)
        except Finding as finding:
            print(*program.log, f"the program of seed {seed}: {finding}", sep="\n", file=sys.stderr)
            return 1
        finally:
            program.end()
    return 0


if __name__ == "__main__":
    sys.exit(main())
