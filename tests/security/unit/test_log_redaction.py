"""Masking of log records and exceptions."""

import logging
import secrets
import traceback

import pytest

from coordination.security.redaction import MASK
from coordination.security.telemetry import RedactingFilter, redact_exception

SECRET = secrets.token_hex(8)


def chained_error():
    first = KeyError({"password": SECRET})
    first.add_note(f"token={SECRET}")
    try:
        raise RuntimeError("the handler failed") from ExceptionGroup("two failed", [first])
    except RuntimeError as error:
        return error


def test_exception_chain_keeps_its_classes_and_frames_without_the_secret():
    error = chained_error()
    original = "".join(traceback.format_exception(error))
    masked = "".join(traceback.format_exception(redact_exception(error)))
    assert masked == original.replace(SECRET, MASK) != original


def test_exception_without_a_secret_is_not_copied():
    error = ValueError("no funds")
    assert redact_exception(error) is error


def test_cyclic_exception_chain_ends():
    first, second = ValueError(f"token={SECRET}"), ValueError("second")
    first.__cause__, second.__cause__ = second, first
    assert SECRET not in "".join(traceback.format_exception(redact_exception(first)))


@pytest.mark.parametrize(("name", "is_masked"), [("coordination.queues", True), ("shop", False)])
def test_only_concords_loggers_are_masked(name, is_masked):
    error = chained_error()
    record = logging.getLogger(name).makeRecord(
        name, logging.ERROR, "", 1, "%r failed", ([{"card": SECRET}],), (type(error), error, None)
    )
    assert (SECRET not in logging.Formatter().format(record)) is is_masked
    assert RedactingFilter().filter(record)
    assert SECRET not in logging.Formatter().format(record)


def test_celerys_record_of_a_concord_task_is_masked():
    context = {"name": "coordination.queue.reserve", "return_value": repr({"token": SECRET})}
    record = logging.getLogger("celery.app.trace").makeRecord(
        "celery.app.trace", logging.INFO, "", 1, "%(return_value)s", (context,), None
    )
    assert SECRET not in f"{record.getMessage()} {context}"
