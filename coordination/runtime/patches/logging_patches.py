"""Every monkeypatch that Concord applies to `logging`."""

import logging
from collections.abc import Callable
from logging.handlers import BufferingHandler, SocketHandler
from typing import Any


def edit_each_record(edit: Callable[[logging.LogRecord], None]) -> None:
    """Pass every new log record to `edit`, permanently, by wrapping the record factory."""
    create = logging.getLogRecordFactory()

    def create_and_edit(*args: Any, **kwargs: Any) -> logging.LogRecord:
        record = create(*args, **kwargs)
        edit(record)
        return record

    logging.setLogRecordFactory(create_and_edit)


def reset_inherited_handlers() -> None:
    """In a forked child, drop the parent's buffered records and its handlers' sockets."""
    for reference in list(logging._handlerList):  # type: ignore[attr-defined]
        handler = reference()
        if isinstance(handler, BufferingHandler):
            handler.buffer.clear()
        elif isinstance(handler, SocketHandler) and handler.sock is not None:
            handler.sock.close()
            handler.sock = None


def mark_stopped(listener: Any) -> None:
    """Let a `QueueListener` start again although its thread ended without `stop()`."""
    listener._thread = None


def disable_stop(listener: Any) -> None:
    """Keep a forked child's copy of a `QueueListener` from stopping the parent's thread."""
    listener.enqueue_sentinel = lambda: None
