"""Runs a command in a terminal, and answers its question: answer.py ANSWER COMMAND..."""

import contextlib
import os
import pty
import sys


def main() -> None:
    """Fails if the command does not ask."""
    pid, terminal = pty.fork()
    if pid == 0:
        os.execvp(sys.argv[2], sys.argv[2:])
    shown = b""
    while b"(yes/no)? " not in shown:
        shown += os.read(terminal, 4096)
    os.write(terminal, sys.argv[1].encode() + b"\n")
    # The terminal is closed when the command exits.
    with contextlib.suppress(OSError):
        while piece := os.read(terminal, 4096):
            shown += piece
    os.waitpid(pid, 0)
    print(shown.decode().replace("\r", ""))


main()
