"""The size and the masking of tracebacks, and the removal of messages from clear reasons."""

import pytest

from coordination.security.clear_errors import without_message
from coordination.security.encryption import HIDDEN
from coordination.security.quoted_secrets import Secrets
from coordination.security.tracebacks import (
    ERROR_CHARS_MAX,
    PART_CHARS_MAX,
    TRACEBACK_CHARS_MAX,
    error_text,
    redact_traceback,
    traceback_text,
)


def descend(depth, message):
    if depth == 0:
        raise ValueError(message)
    if depth % 2:  # two call sites, because Python collapses repeated frames
        descend(depth - 1, message)
    token = (descend(
        depth - 1, message))  # fmt: skip
    assert token


def test_long_traceback_keeps_both_ends_and_can_still_be_masked():
    with pytest.raises(ValueError, match="password") as raised:
        descend(300, "\0\ud800 password=" + "s3" * 50_000)
    text = traceback_text(raised.value)
    masked = redact_traceback(text)

    assert len(text) <= TRACEBACK_CHARS_MAX
    assert b"\0" not in text.encode()
    assert "in test_long_traceback" in masked
    assert "raise ValueError(message)" in masked
    assert "s3s3" not in masked


@pytest.mark.parametrize(
    ("reason", "kept"),
    [
        ("ValueError: 4111\nmore", "ValueError"),
        ("pay voted no: CardDeclined: 4111", "pay voted no: CardDeclined"),
        ("StepFailed: OSError: 4111", "StepFailed: OSError"),
        ("voted no: pay, InvalidArgument: 4111", "voted no: pay, InvalidArgument"),
        ('IntegrityError: violates unique constraint "a"\nDETAIL: 4111', "IntegrityError"),
        ('IntegrityError: violates unique constraint "a"', None),
        ("duplicate key\nDETAIL:  Key (a)=(4111)", "duplicate key"),
        ("OperationalError: deadlock detected", None),
        ("LockTimeout: order:1", None),
        ("Declined: no funds", None),
        (f"ValueError {HIDDEN}", None),
    ],
)
def test_only_a_message_that_encryption_would_hide_is_removed(reason, kept):
    assert without_message(reason) == (f"{kept} {HIDDEN}" if kept else reason)


@pytest.mark.parametrize("secret", ["Zq-plum", "Zq\0plum", "Zq" + "-plum" * 900])
def test_no_position_of_a_cut_leaves_a_part_of_a_secret(secret):
    secrets = Secrets([secret])
    for filler in range(20):
        error = ValueError("." * (PART_CHARS_MAX - 12 - filler) + secret)
        assert "Z" not in secrets.mask(traceback_text(error, secrets))
        assert "Z" not in error_text("." * (ERROR_CHARS_MAX - filler) + secret, secrets)


def test_secret_that_no_cut_splits_stays_for_an_operator_to_reveal():
    error = ValueError("plum" + "." * PART_CHARS_MAX)
    assert "plum" in traceback_text(error, Secrets(["plum"]))
