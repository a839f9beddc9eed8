"""Binds every port that a node allocates to tasks, prints their number, and exits when its input is closed."""

import resource
import socket
import sys

_, most = resource.getrlimit(resource.RLIMIT_NOFILE)
resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
held = []
for port in range(20000, 32000):
    held.append(socket.socket())
    held[-1].bind(("0.0.0.0", port))
print(len(held), flush=True)
sys.stdin.read()
