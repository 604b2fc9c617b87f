"""The faults of the system soak. The supervisor restarts a process that is killed."""

import os
import signal

from tests.support.process_trees import frozen_process
from tests.support.waiting import pass_time


def kill(servers, name):
    os.kill(servers.pid(name), signal.SIGKILL)


def crash_server(servers, name):
    kill(servers, name)
    servers.await_ready(name)


def restart_server(servers, name):
    servers.restart(name)


def freeze(servers, name, seconds=8):
    with frozen_process(servers.pid(name)):
        pass_time(seconds)
