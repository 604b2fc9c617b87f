"""Formats an exception as text of a bounded size, and masks the secrets in such text."""

import re
from traceback import format_exception
from types import TracebackType
from typing import Final

from coordination.kernel.text_sanitizer import storable
from coordination.security.quoted_secrets import Secrets, attached_to
from coordination.security.redaction import MASK, redact_text

ERROR_CHARS_MAX: Final = 500
VOTE_REASON_CHARS_MAX: Final = 2_000
PART_CHARS_MAX: Final = 2_000
TRACEBACK_CHARS_MAX: Final = 8_000
_OWN_PACKAGES: Final = ("coordination.", "celery.")
_OMISSION: Final = "  [...]\n"
_FRAME: Final = re.compile(
    r'^(?P<indent>[ |]*)File ".*", line \d+.*\n(?:(?P=indent)  .*\n)*', re.MULTILINE
)


def error_text(error: object, secrets: Secrets | None = None) -> str:
    """Return "Class: message" for an exception, and the text of any other object.

    It lacks those `secrets` that masking could not find by their keys. By default, they are the
    secrets that were attached to the error.
    """
    try:
        text = str(error)
    except Exception as failure:  # noqa: BLE001 - the attempt has failed all the same
        text = f"str() of the error raised {type(failure).__name__}"
    if isinstance(error, BaseException):
        text = f"{type(error).__name__}: {text}"
    # Not every store accepts a lone surrogate.
    return stored_text(text, secrets or attached_to(error)).encode(errors="replace").decode()


def stored_text(text: str, secrets: Secrets, chars_max: int = ERROR_CHARS_MAX) -> str:
    """Return the start of a text for storage, where the call's arguments are out of reach."""
    return secrets.mask_for_storage(secrets.cut([text], chars_max)[0], redact_text)[:chars_max]


def traceback_text(error: BaseException, secrets: Secrets | None = None) -> str:
    """Return the traceback of `error` and its causes. A long one loses its middle.

    Those `secrets` that a cut would split are masked first, and the caller masks the others. By
    default, they are the secrets that were attached to the error.
    """
    whole = format_exception(type(error), error, project_frames(error))
    # A message loses only its end, because a secret without its key would not be masked.
    starts = (secrets or attached_to(error)).cut(whole, PART_CHARS_MAX)
    parts = [
        storable(start) + (_OMISSION if len(part) > PART_CHARS_MAX else "")
        for part, start in zip(whole, starts, strict=True)
    ]
    if sum(map(len, parts)) <= TRACEBACK_CHARS_MAX:
        return "".join(parts)
    head = "".join(_leading(parts, TRACEBACK_CHARS_MAX // 3)) + _OMISSION
    return head + "".join(_leading(parts[::-1], TRACEBACK_CHARS_MAX - len(head))[::-1])


def project_frames(error: BaseException) -> TracebackType | None:
    """Return the traceback from its first frame outside Concord and Celery, or all of it."""
    frames = error.__traceback__
    while frames and str(frames.tb_frame.f_globals.get("__name__")).startswith(_OWN_PACKAGES):
        frames = frames.tb_next
    return frames or error.__traceback__


def redact_traceback(text: str) -> str:
    """Mask each frame and message by itself, so that `token = f(` does not mask the rest."""
    parts, position = [], 0
    for frame in _FRAME.finditer(text):
        parts += [text[position : frame.start()], frame[0][:-1], "\n"]
        position = frame.end()
    return "".join(map(redact_text, [*parts, text[position:]]))


def redacted_message(text: str) -> str:
    """Return what follows a traceback's last frame, masked as by `redact_traceback`."""
    start = max((frame.end() for frame in _FRAME.finditer(text)), default=0)
    return redact_text(text[start:])


def without_messages(text: str) -> str:
    """Return only the frames of a traceback, if its messages may quote unknown secrets."""
    return "".join(frame[0] for frame in _FRAME.finditer(text)) + f"{MASK}\n"


def _leading(parts: list[str], chars_max: int) -> list[str]:
    return [part for part in parts if (chars_max := chars_max - len(part)) >= 0]
