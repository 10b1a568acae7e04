"""Sends keystrokes to a program that needs a terminal: type.py COMMAND KEYS...

Each KEYS is sent once the program has printed something and then paused.
"""

import os
import pty
import select
import sys

QUIET = 0.15

child, terminal = pty.fork()
if child == 0:
    os.execvp("sh", ["sh", "-c", "stty rows 24 cols 80; exec " + sys.argv[1]])
for keys in sys.argv[2:]:
    wait = None
    while select.select([terminal], [], [], wait)[0]:
        if not os.read(terminal, 65536):
            break
        wait = QUIET
    os.write(terminal, keys.encode().decode("unicode_escape").encode())
try:
    while os.read(terminal, 65536):
        pass
except OSError:
    pass  # The program closed the terminal.
sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
