"""Run the loops of ``concord sweep``, without health and alerts, in threads of the test."""

import threading
from contextlib import ExitStack, contextmanager
from functools import partial

from coordination.management.subcommands import sweep
from coordination.runtime.shutdown import background_thread


@contextmanager
def sweeping():
    """Yield the poller of each database while the loops run."""
    stop, pollers = threading.Event(), sweep._make_pollers()
    with ExitStack() as threads:
        for name, run in sweep._make_loops(pollers, "default").items():
            if name != "heartbeats":
                threads.enter_context(background_thread(partial(run, stop), name=name, stop=stop))
        yield pollers
