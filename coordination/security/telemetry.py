"""Masks secrets in Concord's log records and OpenTelemetry spans, and escapes its log messages."""

import logging
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cache
from typing import Final

from coordination.connections import tracing
from coordination.exceptions import CoordinationError
from coordination.kernel.text_sanitizer import printable
from coordination.runtime.patches import logging_patches
from coordination.security import encryption
from coordination.security.quoted_secrets import Secrets, attached_to
from coordination.security.redaction import redact, redact_text

_PACKAGES: Final = frozenset({"coordination", "concord_dashboard"})
_CHAIN_MAX: Final = 50


@cache
def install() -> None:
    """Start masking secrets in Concord's log records and tracing spans.

    This wraps the log record factory instead of adding a filter, because a logger's filters do not
    apply to its child loggers, and the handlers belong to the project.
    """
    logging_patches.edit_each_record(_redact_own_record)
    tracing.set_redaction(redact_text, _exception_for_span)


def _redact_own_record(record: logging.LogRecord) -> None:
    package = str(record.name).partition(".")[0]
    if package in _PACKAGES or (package == "dashboard" and _is_own_dashboard()):
        _redact_log_record(record, clean=lambda message: printable(redact_text(message)))
    elif package == "celery" and isinstance(record.args, dict) and _is_own_task(record.args):
        # Celery passes the same dict to the handlers as `extra`, so it is changed in place.
        record.args.update(redact(record.args))
        _redact_log_record(record)


def _exception_for_span(error: BaseException) -> BaseException:
    is_own = isinstance(error, CoordinationError)
    return redact_exception(error if is_own else encryption.for_logging(error))


class RedactingFilter(logging.Filter):
    """A filter for a handler in `LOGGING`, which masks secrets in the records of every logger."""

    def filter(self, record: logging.LogRecord) -> bool:
        _redact_log_record(record)
        return True


def _is_own_dashboard() -> bool:
    return hasattr(sys.modules.get("dashboard"), "IS_CONCORD_DASHBOARD")


def _is_own_task(context: Mapping[str, object]) -> bool:
    return str(context.get("name")).startswith("coordination.")


def _redact_log_record(
    record: logging.LogRecord, clean: Callable[[str], str] = redact_text
) -> None:
    if isinstance(record.msg, dict):  # structlog formats its events later
        record.msg = redact(record.msg)
    else:
        with suppress(Exception):  # the handler reports a message that cannot be formatted
            message = record.getMessage()
            if (masked := clean(message)) != message:
                record.msg, record.args = masked, ()
    error = record.exc_info[1] if isinstance(record.exc_info, tuple) else None
    if error is not None and (safe := redact_exception(error)) is not error:
        record.exc_info, record.exc_text = (type(safe), safe, safe.__traceback__), None


def redact_exception(error: BaseException) -> BaseException:
    """Return `error`, or a copy for display if it or an exception in its chain shows a secret.

    The copy has the same class name and traceback, and masked messages.
    """
    return _redact_chain(error, attached_to(error), frozenset())


def _redact_chain(error: BaseException, secrets: Secrets, outer: frozenset[int]) -> BaseException:
    if id(error) in outer or len(outer) > _CHAIN_MAX:
        return Exception("further exceptions are omitted")
    outer |= {id(error)}
    earlier = error.__cause__
    if earlier is None and not error.__suppress_context__:
        earlier = error.__context__
    members = list(error.exceptions) if isinstance(error, BaseExceptionGroup) else []
    texts = [_message(error), *map(str, getattr(error, "__notes__", ()))]
    safe_earlier = None if earlier is None else _redact_chain(earlier, secrets, outer)
    safe_members = [_redact_chain(each, secrets, outer) for each in members]
    safe_texts = [redact_text(secrets.mask(text)) for text in texts]
    if safe_earlier is earlier and safe_members == members and safe_texts == texts:
        return error
    kind, (message, *notes) = type(error), safe_texts
    names = {"__module__": kind.__module__, "__qualname__": kind.__qualname__}
    base, arguments = (BaseExceptionGroup, [safe_members]) if members else (Exception, [])
    copy: BaseException = type(kind.__name__, (base,), names)(message, *arguments)
    setattr(copy, "__context__" if error.__cause__ is None else "__cause__", safe_earlier)
    for note in notes:
        copy.add_note(note)
    return copy.with_traceback(error.__traceback__)


def _message(error: BaseException) -> str:
    try:
        return error.message if isinstance(error, BaseExceptionGroup) else str(error)
    except Exception:  # noqa: BLE001 - logging must not fail because of a broken __str__
        return ""
