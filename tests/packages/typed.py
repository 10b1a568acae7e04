"""Types the commands of a manual page on test hosts and compares the output with the page.

typed.py PAGE                 prints the host of each command
typed.py PAGE NUMBER PID LOG  types this command on the host whose init process is PID

Commands that follow the words "on each node:" are typed on all hosts.
LOG collects the output of the commands, from which later ones copy a token or a version.
The password for prompts is in the environment variable PASSWORD.
"""

import difflib
import os
import pty
import re
import sys
import termios

HOSTS = ["n1", "n2", "n3"]
PROMPT = re.compile(r"    root@(?P<host>\w+):~# (?P<command>.*)")
ANSWERS = {
    rb"password for '[^']*':\s*$": os.environ.get("PASSWORD", ""),
    rb"\(yes/no\)\? $": "yes",
    rb"\[Y/n\] $": "Y",
}
TOKEN = r"PVEJOIN1-\S+"
# A line of 'pmxcfs history' begins with these.
VERSION_AND_TIME = r"(\d+) +\d{4}-\d\d-\d\d \d\d:\d\d:\d\dZ"
# Printed only by a step that takes long.
SLOW = re.compile(r"waiting for (?!quorum\.).*\.\.\.")
# What differs between two runs.
VARYING = [
    (TOKEN, "TOKEN"),
    (r"\b[0-9a-f]{16}\b", "ID"),
    (r"revision [0-9a-f]{12}\b", "REVISION"),
    (VERSION_AND_TIME, "VERSION"),
    (r"SHA256:[\w+/]+", "KEY"),
    (r"\b\d{10}\b", "TIME"),
]


def read_page(path):
    """Returns host, command and expected output of each command on the page."""
    with open(path, encoding="utf-8") as page:
        paragraphs = page.read().split("\n\n")
    commands = []
    for introduction, paragraph in zip(["", *paragraphs], paragraphs):
        block = []
        for line in paragraph.splitlines():
            if prompt := PROMPT.fullmatch(line):
                block.append((prompt["host"], prompt["command"], []))
            elif block:
                block[-1][2].append(line[4:])
        if introduction.endswith("on each node:"):
            block = [(host, command, output) for host in HOSTS for _, command, output in block]
        commands += block
    return commands


def type_in(init, command, answers):
    """Runs a command in a terminal on a host, answers its questions, and returns its output."""
    child, terminal = pty.fork()
    if child == 0:
        termios.tcsetwinsize(0, (40, 120))
        enter = ["nsenter", f"--target={init}", "--mount", "--uts", "--ipc", "--net", "--pid"]
        # As 'on' in packages.sh, which says why nsenter must not fork.
        enter += ["--root", "--wd", "--no-fork", "timeout", "--foreground", "0"]
        shell = ["env", "-i", "-C", "/root", "HOME=/root", "TERM=dumb"]
        path = "PATH=/usr/sbin:/usr/bin:/sbin:/bin"
        os.execvp(enter[0], [*enter, *shell, path, "bash", "--norc", "-i", "-c", command])
    output, seen = b"", 0
    while True:
        try:
            piece = os.read(terminal, 4096)
        except OSError:  # the other side is closed
            break
        if not piece:
            break
        output += piece
        for question, answer in answers.items():
            if re.search(question, output[seen:]):
                seen = len(output)
                os.write(terminal, answer.encode() + b"\n")
    os.waitpid(child, 0)
    lines = [line.rstrip() for line in output.decode().replace("\r", "").splitlines()]
    return [line for line in lines if not SLOW.fullmatch(line)]


def normalise(lines):
    """Joins lines, which the page wraps, and replaces what differs between two runs."""
    text = " ".join(" ".join(lines).split())
    for pattern, name in VARYING:
        text = re.sub(pattern, name, text)
    return text


def agree(expected, actual):
    """Whether the output is the expected one, in which '...' stands for any text."""
    pattern = re.escape(normalise(expected)).replace(re.escape("..."), ".*")
    return re.fullmatch(pattern, normalise(actual)) is not None


def with_real_versions(text, commands, log):
    """Replaces the versions that the page lists by those that the hosts have listed."""
    page = "\n".join(line for _, _, output in commands for line in output)
    real = dict(zip(re.findall(VERSION_AND_TIME, page), re.findall(VERSION_AND_TIME, log)))
    return re.sub(r"(?<= )\d+$", lambda number: real.get(number[0], number[0]), text)


def main():
    commands = read_page(sys.argv[1])
    if len(sys.argv) == 2:
        print(*(host for host, _, _ in commands))
        return 0
    host, command, expected = commands[int(sys.argv[2]) - 1]
    with open(sys.argv[4], "r+", encoding="utf-8") as file:
        log = file.read()
        command, *expected = (with_real_versions(it, commands, log) for it in [command, *expected])
        answers = ANSWERS | {rb"Join token: $": "".join(re.findall(TOKEN, log)[-1:])}
        print(f"   root@{host}:~# {command}", flush=True)
        actual = type_in(sys.argv[3], command, answers)
        print(*actual, sep="\n", file=file)
    # systemctl may lose its connection to a host that shuts down.
    if command == "systemctl poweroff" or agree(expected, actual):
        return 0
    print(*difflib.unified_diff(expected, actual, "page", "host", lineterm=""), sep="\n")
    return 1


if __name__ == "__main__":
    sys.exit(main())
