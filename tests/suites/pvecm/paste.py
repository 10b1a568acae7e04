"""Pastes a token with line breaks into 'pvecm add'. Prints the terminal, with what a shell gets afterwards."""

import os
import pty
import sys
import textwrap

SCRIPT = 'pvecm add; echo "exit code $?"; read -r -t 1 -N 1 rest; echo "left: [$rest]"'


def main() -> None:
    """The arguments are the token, and the line break."""
    token, line_break = sys.argv[1], sys.argv[2].encode().decode("unicode_escape")
    pid, terminal = pty.fork()
    if pid == 0:
        os.execvp("bash", ["bash", "-c", SCRIPT])
    shown = b""
    while b"Join token:" not in shown:
        shown += os.read(terminal, 4096)
    lines = [*textwrap.wrap(token, 80, break_on_hyphens=False), "and more text"]
    os.write(terminal, (line_break.join(lines) + line_break).encode())
    while b"]" not in shown.partition(b"left: ")[2]:
        shown += os.read(terminal, 4096)
    os.waitpid(pid, 0)
    print(shown.decode())


main()
