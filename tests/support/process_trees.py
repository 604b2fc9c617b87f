"""Inspect, freeze and kill processes and their descendants, any of which can exit at any moment."""

from contextlib import contextmanager, suppress

import psutil

from tests.support.waiting import until


def arguments_of(process):
    """Return the command line, which is empty once the process has exited."""
    try:
        return process.cmdline()
    except psutil.NoSuchProcess:
        return []


def status_of(process):
    try:
        return process.status() if process.is_running() else psutil.STATUS_DEAD
    except psutil.NoSuchProcess:
        return psutil.STATUS_DEAD


def has_exited(process):
    return status_of(process) in (psutil.STATUS_ZOMBIE, psutil.STATUS_DEAD)


def assert_all_exit(processes):
    assert processes
    _await_exit(processes)


def for_each_existing(processes, action):
    """Call `action` with each process that still exists."""
    for process in processes:
        with suppress(psutil.NoSuchProcess, ProcessLookupError):
            action(process)


@contextmanager
def frozen_process(pid):
    """Suspend a process and its descendants for the duration of the block."""
    parent = psutil.Process(pid)
    parent.suspend()  # first, so that it starts no new child
    descendants = parent.children(recursive=True)
    try:
        for_each_existing(descendants, psutil.Process.suspend)
        yield
    finally:
        for_each_existing([*descendants, parent], psutil.Process.resume)


def kill_tree(pid):
    """Kill a process and its descendants, as when their machine fails, and wait for their exit."""
    with suppress(psutil.NoSuchProcess):
        parent = psutil.Process(pid)
        parent.suspend()  # so that it neither replaces a child nor shuts the others down cleanly
        # PostgreSQL refuses to start while a process of the last server still has its memory.
        _kill_all(parent.children(recursive=True))
        _kill_all([parent])


def _kill_all(processes):
    for_each_existing(processes, psutil.Process.kill)
    _await_exit(processes)


def _await_exit(processes):
    until(lambda: all(map(has_exited, processes)), "every process exits")
