"""A port is handed out only once, even while no server listens on it."""

import subprocess
import sys

from django.conf import settings

COUNT = 600  # Without reservations, two such samples would share about 20 ports.
PROGRAM = f"""
import sys
from config.servers.ports import free_port
print(*(free_port() for _ in range({COUNT})), flush=True)
sys.stdin.read()
"""


def start_process():
    return subprocess.Popen(
        [sys.executable, "-c", PROGRAM],
        cwd=settings.BASE_DIR,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )


def test_running_processes_never_get_the_same_port():
    with start_process() as first, start_process() as second:
        ports = first.stdout.readline().split() + second.stdout.readline().split()

    assert len(set(ports)) == 2 * COUNT
