"""The faults of the system soak. The supervisor restarts a process that is killed."""

import os
import signal
import threading
from contextlib import suppress

import psutil

from bench.system.readings import family


def kill(servers, name):
    os.kill(servers.pid(name), signal.SIGKILL)


def crash_server(servers, name):
    kill(servers, name)
    servers.await_ready(name)


def restart_server(servers, name):
    servers.restart(name)


def freeze(servers, name, seconds=8):
    processes = list(family(servers.pid(name)))
    try:
        _signal_all(processes, signal.SIGSTOP)
        threading.Event().wait(seconds)
    finally:
        _signal_all(processes, signal.SIGCONT)


def _signal_all(processes, number):
    for process in processes:
        with suppress(psutil.NoSuchProcess):
            process.send_signal(number)
