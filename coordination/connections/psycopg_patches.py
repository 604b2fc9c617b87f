"""Every monkeypatch that Concord applies to psycopg and its connection pool."""

import os
import selectors
from collections.abc import Callable
from functools import cache, partial, wraps
from typing import Any

import psycopg
from psycopg import pq, waiting
from psycopg.adapt import AdaptersMap

from coordination import runtime

_hook_lock = runtime.mutex()


def unwrap(raw: Any) -> Any:
    """Return psycopg's own connection object, even if `raw` is an APM agent's proxy for it.

    A proxy forwards attribute reads, but may have its own type, `__dict__` and method signatures.
    """
    # psycopg's property returns `self`, so this passes any number of proxies of any library.
    return raw.connection


def original_wait(raw: Any, *args: Any, **kwargs: Any) -> Any:
    """Call psycopg's own `wait`, even while `replace_wait` is in effect."""
    unwrapped = unwrap(raw)
    return type(unwrapped).wait(unwrapped, *args, **kwargs)


def replace_wait(raw: Any, wait: Callable[..., Any]) -> None:
    """Make a connection wait for the server with `wait`, until `restore_wait`.

    psycopg's own method has no timeout.
    """
    unwrap(raw).wait = wait


def restore_wait(raw: Any, *, only_if: object = None) -> None:
    """Undo `replace_wait`, if it is in effect. With `only_if`, remove no other function."""
    attributes = vars(unwrap(raw))
    if only_if is None or attributes.get("wait") is only_if:
        attributes.pop("wait", None)


@cache
def wrap_waits(wrap: Callable[[Any, Any], Any]) -> None:
    """Pass the I/O generators of Django's sessions through `wrap(raw, generator)`, permanently.

    psycopg has no hook for a long wait. A patch on the instance would be a reference cycle, which
    would keep a finished thread's session open.
    """
    original: Any = psycopg.Connection.wait

    @wraps(original)
    def wait(raw: Any, gen: Any, *args: Any, **kwargs: Any) -> Any:
        if hasattr(raw, "concord_alias"):
            gen = wrap(raw, gen)
        return original(raw, gen, *args, **kwargs)

    psycopg.Connection.wait = wait  # type: ignore[method-assign,assignment]


@cache
def after_each_reply_in_transaction(note: Callable[[], None]) -> None:
    """Call `note()` after each wait of a Django session that has a transaction open, permanently.

    Server-side cursors, `copy()` and `stream()` read rows after Django's cursor has returned.
    """
    original: Any = psycopg.Connection.wait
    idle = pq.TransactionStatus.IDLE

    @wraps(original)
    def wait(raw: Any, *args: Any, **kwargs: Any) -> Any:
        try:
            return original(raw, *args, **kwargs)
        finally:
            if raw.pgconn.transaction_status != idle and hasattr(raw, "concord_alias"):
                note()

    psycopg.Connection.wait = wait  # type: ignore[method-assign,assignment]


def watch_statements(raw: Any, listener: Callable[[object], None]) -> None:
    """Call `listener(query)` before each statement of a session, until `unwatch_statements`.

    Django's `execute_wrapper()` misses the savepoints of code that uses psycopg's connection. The
    query is None for a commit, and for either end of psycopg's `transaction()`.
    """
    _report_statements()
    unwrap(raw).concord_listener = listener


def unwatch_statements(raw: Any) -> None:
    """Undo `watch_statements`."""
    vars(unwrap(raw)).pop("concord_listener", None)


@cache
def _report_statements() -> None:
    def report(owner: Any, name: str, query_of: Callable[..., object]) -> None:
        original = getattr(owner, name)

        @wraps(original)
        def method(self: Any, *args: Any, **kwargs: Any) -> Any:
            if (listener := getattr(self.connection, "concord_listener", None)) is not None:
                listener(query_of(*args, **kwargs))
            return original(self, *args, **kwargs)

        setattr(owner, name, method)

    report(psycopg.Cursor, "execute", lambda query, *_, **__: query)
    report(psycopg.Connection, "rollback", lambda: "ROLLBACK")
    report(psycopg.Connection, "commit", lambda: None)
    report(psycopg.Transaction, "__enter__", lambda: None)
    report(psycopg.Transaction, "__exit__", lambda *_: None)


def set_alias(raw: Any, alias: str) -> None:
    """Note which of Django's databases a session belongs to."""
    unwrap(raw).concord_alias = alias


def alias_of(raw: Any) -> str:
    """Return what `set_alias` has noted, or ""."""
    return getattr(raw, "concord_alias", "")


def begin_command(raw: Any) -> str:
    """Return the BEGIN that psycopg would send, with the connection's isolation level."""
    return str(unwrap(raw)._get_tx_start_command().decode())


def sent_query(cursor: Any) -> str:
    """Return the text that a cursor has sent last, which only its private state shows."""
    query = getattr(cursor, "_query", None)
    return "" if query is None else bytes(query.query).decode(errors="replace")


def switch_autocommit(raw: Any, *, is_on: bool) -> None:
    """Switch the autocommit mode of an idle connection.

    psycopg's own method sends nothing either, but calls `wait`, which a passed deadline would fail.
    """
    unwrap(raw)._autocommit = is_on


def copy_adapters(raw: Any, adapters: AdaptersMap) -> None:
    """Give a connection that Concord opened its adapters, as `psycopg.connect()` would."""
    raw._adapters = AdaptersMap(adapters)


def detach_pgconn(raw: Any) -> None:
    """Make a connection object look closed, so that it can neither use nor end its session."""
    closed = pq.PGconn.connect_start(b"=")  # invalid, so nothing is opened
    closed.finish()
    unwrap(raw).pgconn = closed


def hook_pool(pool: Any, *, getconn: Callable[..., Any], check: Callable[..., None]) -> None:
    """Wrap two functions of Django's connection pool, once and permanently.

    Django cannot pass a timeout to either. The pool then calls `getconn(pool, original, timeout)`
    and `check(original, connection)`.
    """
    with _hook_lock:
        if "getconn" not in vars(pool):
            pool.getconn = partial(getconn, pool, pool.getconn)
            pool._check = pool._check and partial(check, pool._check)


def expire_in_pool(raw: Any) -> None:
    """Make Django's pool close a connection when it is returned, as after its `max_lifetime`."""
    raw._expire_at = 0.0


def mark_pool_closed(pool: Any) -> None:
    """Disable a pool that a forked child inherited. `close()` would end the parent's sessions."""
    pool._closed = True


def make_cooperative() -> None:
    """Switch psycopg to a wait function that lets other greenlets run, after gevent's patching.

    psycopg chose its C wait function on import, and that one blocks all greenlets.
    """
    waiting.DefaultSelector = selectors.DefaultSelector  # type: ignore[attr-defined]
    if "PSYCOPG_WAIT_FUNC" not in os.environ:
        waiting.wait = waiting.wait_poll
