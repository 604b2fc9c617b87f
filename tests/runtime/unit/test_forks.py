"""Concord can fork a process that has threads, also where warnings are errors."""

import subprocess
import sys

PROGRAM = """
import os, threading
from coordination.runtime.fork_server import ForkServer

threading.Thread(target=threading.Event().wait, daemon=True).start()
server = ForkServer(lambda pipe: os.write(pipe, b"ran"))
output, pipe = os.pipe()
server.start([pipe])
assert os.read(output, 3) == b"ran"
server.close()
"""


def test_fork_server_starts_beside_a_thread_if_warnings_are_errors():
    subprocess.run([sys.executable, "-W", "error", "-c", PROGRAM], check=True, timeout=60)
