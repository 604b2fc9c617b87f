"""Runs a `concord` subcommand that a guide shows, in the page's own process."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor

from django.core.management import call_command

from tests.support.threads import disconnected
from tests.support.waiting import until


def run_until(condition, command):
    """Run a long-running subcommand, and stop it with SIGTERM once `condition()` is true."""

    def stop_when_done():
        try:
            until(condition, f"the effect of `concord {command}`")
        finally:
            os.kill(os.getpid(), signal.SIGTERM)

    with ThreadPoolExecutor(1) as thread:
        stopped = thread.submit(disconnected, stop_when_done)
        call_command("concord", *command.split())
    stopped.result()
