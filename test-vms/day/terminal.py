"""Runs a command in a pseudoterminal, and keeps the text that a person would see there."""

import errno
import fcntl
import os
import pty
import re
import select
import struct
import termios
import time

COLUMNS = 100
ROWS = 50
# Longer than the `--timeout` of any command.
TIMEOUT_S = 240
# A control sequence, or a single character.
TOKEN = re.compile(r"\x1b\[([0-9;?]*)([A-Za-z])|(.)", re.DOTALL)


def render(output):
    """Applies cursor movements and drops colours. A line that is too long breaks at the edge, as in a terminal."""
    lines = [""]
    row = 0
    column = 0
    for argument, control, character in TOKEN.findall(output):
        if character == "\n" or (character not in ("", "\r") and column == COLUMNS):
            row += 1
            column = 0
            lines.append("")
        if character == "\r":
            column = 0
        elif character not in ("", "\n"):
            lines[row] = lines[row][:column].ljust(column) + character + lines[row][column + 1 :]
            column += 1
        elif control == "K":
            lines[row] = "" if argument == "2" else lines[row][:column]
        elif control == "A":
            row = max(row - int(argument or 1), 0)
        elif control == "B":
            row = min(row + int(argument or 1), len(lines) - 1)
        else:
            assert control in ("", "m"), f"unknown control sequence {argument}{control}"
    return "\n".join(line.rstrip() for line in lines).rstrip()


class Terminal:
    def __init__(self, command):
        self.command = command
        self.output = b""
        self.deadline = time.monotonic() + TIMEOUT_S
        self.pid, self.master = pty.fork()
        if self.pid == 0:
            fcntl.ioctl(0, termios.TIOCSWINSZ, struct.pack("HHHH", ROWS, COLUMNS, 0, 0))
            environment = {**os.environ, "TERM": "xterm", "LANG": "C.UTF-8", "no_proxy": "*"}
            environment.pop("NO_COLOR", None)
            # The test's parent may ignore SIGINT, which a person's shell does not.
            os.execvpe("env", ["env", "--default-signal", "sh", "-c", f"exec {command}"], environment)

    def screen(self):
        return render(self.output.decode(errors="replace"))

    def has_coloured(self, text):
        return re.search(rb"\x1b\[[0-9;]*3[1-6]m" + re.escape(text.encode()), self.output) is not None

    def read(self):
        """Waits for more output. Returns False once the command has closed the terminal."""
        left = self.deadline - time.monotonic()
        assert left > 0 and select.select([self.master], [], [], left)[0], f"`{self.command}` timed out:\n{self.screen()}"
        try:
            chunk = os.read(self.master, 65536)
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            return False
        self.output += chunk
        return bool(chunk)

    def wait_for(self, text):
        while text not in self.screen():
            assert self.read(), f"`{self.command}` ended without printing {text!r}:\n{self.screen()}"

    def press_ctrl_c(self):
        os.write(self.master, b"\x03")

    def finish(self):
        """Waits for the command, and returns its exit code as a shell reports it."""
        while self.read():
            pass
        code = os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])
        os.close(self.master)
        return code if code >= 0 else 128 - code
