"""Passes the stalls of this process's consumers to health."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from threading import Event

from coordination.queues.core.stall_rules import QueueStall
from coordination.runtime.process_identity import identity
from coordination.workers.heartbeats import report_files
from coordination.workers.heartbeats import sender as heartbeat
from coordination.workers.heartbeats.stores.backends import sends_heartbeats
from coordination.workers.heartbeats.types import ProcessKind

POLL_S = 1.0


def report_while_stalled(queue: str, read: Callable[[], Sequence[QueueStall]], stop: Event) -> None:
    """Report the queue with the key `queue`, until its stalls end or `stop` is set."""
    with ExitStack() as stack:
        send = _open_channel(queue, stack)
        while not stop.is_set() and (stalls := read()):
            send(stalls)
            stop.wait(POLL_S)


def _open_channel(queue: str, stack: ExitStack) -> Callable[[Sequence[QueueStall]], None]:
    """Return the function that reports a stall. Closing `stack` withdraws the report."""
    if not sends_heartbeats():
        stack.callback(report_files.remove_stall, queue)
        return lambda stalls: report_files.save_stall(stalls[0])  # a file holds only the worst
    own_heartbeat = None
    if not heartbeat.local.is_sending:  # the project has called `Queue.run()` itself
        read_status = heartbeat.status_reader(ProcessKind.CONSUME, consumes=queue)
        own_heartbeat = heartbeat.ProcessHeartbeat(f"consume@{identity()} {queue}", read_status)
        stack.callback(own_heartbeat.deregister)
    stack.callback(heartbeat.local.stalls.pop, queue, None)

    def send(stalls: Sequence[QueueStall]) -> None:
        heartbeat.local.stalls[queue] = stalls
        if own_heartbeat is not None:
            own_heartbeat.send_if_due()

    return send
