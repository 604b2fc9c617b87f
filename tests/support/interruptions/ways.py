"""The ways to interrupt a call. Each gets the chosen request and the `Caller` that sent it."""

from collections.abc import Callable
from dataclasses import dataclass

from tests.support.interruptions.limits import GENEROUS_S

#: Deadlines in seconds: one that is waited out, and one that allows a retry.
SHORT_S, RETRY_S = 0.05, 0.2


@dataclass(frozen=True)
class Way:
    strike: Callable
    deadline_s: float
    applies_to: Callable
    """Gets a row and the name of its store."""

    @property
    def name(self):
        return self.strike.__name__


def reset_before(request, caller):
    request.reset()


def reset_after(request, caller):
    request.deliver()
    request.reset()


def down_after(request, caller):
    """Like `reset_after`, but this server then refuses connections, while the others work."""
    request.deliver()
    request.take_server_down()
    request.reset()


def silence(request, caller):
    """Freeze all servers. They run the request after the call has ended."""
    request.freeze()


def half_open(request, caller):
    """Let the request run, and then lose every connection without closing the server's side."""
    request.deliver()
    request.lose()


def cut_short(request, caller):
    """Like `half_open`, but PostgreSQL waits for the end of the request, and is not idle."""
    request.deliver(whole=False)
    request.lose()


def error_reply(request, caller):
    request.reject()


def read_only(request, caller):
    """Make this server reject writes, from this request on."""
    request.make_read_only()


def denied_command(request, caller):
    """Do nothing to a request: the n-th Redis command of the call is denied from the start."""


def cancellation(request, caller):
    caller.cancel()
    request.deliver()


def signal(request, caller):
    request.deliver()
    caller.raise_in_handler()


def stall(request, caller):
    request.deliver()
    caller.stall(request.answer)


def _has_connection(row, store):
    return store != "sqlite"


WAYS = (
    Way(reset_before, RETRY_S, _has_connection),
    Way(reset_after, RETRY_S, _has_connection),
    Way(down_after, RETRY_S, _has_connection),
    Way(silence, SHORT_S, lambda row, store: True),
    Way(half_open, SHORT_S, _has_connection),
    Way(cut_short, SHORT_S, lambda row, store: store == "postgresql"),
    # A proxy cannot make ZooKeeper reject a request without changing what the request means.
    Way(error_reply, RETRY_S, lambda row, store: store != "zookeeper"),
    Way(read_only, RETRY_S, lambda row, store: store in ("postgresql", "redis")),
    Way(denied_command, RETRY_S, lambda row, store: store == "redis"),
    Way(cancellation, GENEROUS_S, lambda row, store: row.is_async),
    # A handler that raises in an event loop ends `asyncio.run`, which then cancels the call.
    # Roles run in other threads, or handle their signals.
    Way(signal, GENEROUS_S, lambda row, store: not (row.is_async or row.scene.is_role)),
    Way(stall, SHORT_S, lambda row, store: True),
)
