"""The stored formats of encrypted messages and error texts.

    message   {"concord.format":9007199254740995,"data":"<ciphertext>","queues":["emails"]}
    error     ValueError [encrypted] <ciphertext> ["emails"]

A message's ciphertext holds its headers and its body, and is stored in place of the body. A
caller's own body cannot look like that, because every release rejects integers above 2^53-1.
"""

from typing import Final, NamedTuple

BODY_PREFIX: Final = '{"concord.format":9007199254740995,"data":"'
ERROR_TAG: Final = "[encrypted] "
_QUEUES_KEY: Final = '","queues":'


class BoundCiphertext(NamedTuple):
    """A ciphertext (`data`), and a JSON list of the `queues` for which it was encrypted."""

    data: str
    queues: str


def format_body(data: str, queues: str) -> str:
    """Return the stored body of an encrypted message."""
    return f"{BODY_PREFIX}{data}{_QUEUES_KEY}{queues}}}"


def parse_body(stored: str | bytes) -> BoundCiphertext | None:
    """Return the ciphertext in a stored body, or None if the message is not encrypted."""
    if not isinstance(stored, str) or not stored.startswith(BODY_PREFIX):
        return None
    data, _, queues = stored[len(BODY_PREFIX) : -1].partition(_QUEUES_KEY)
    return BoundCiphertext(data, queues)


def format_error(exception: str, data: str, queues: str) -> str:
    """Return the text to store for an encrypted error, whose ciphertext is `data`.

    `exception` is the exception's class name, which is stored unencrypted, or ''.
    """
    return f"{exception} {ERROR_TAG}{data} {queues}".lstrip()


def parse_error(stored: str) -> tuple[str, BoundCiphertext] | None:
    """Return a stored error's exception class name and ciphertext, or None if it is unencrypted."""
    exception, _, rest = stored.partition(ERROR_TAG)
    data, _, queues = rest.partition(" ")
    if not data.startswith("1:") or not queues.startswith('["') or ":" in exception:
        return None
    return exception.rstrip(), BoundCiphertext(data, queues)


def without_ciphertext(stored: str) -> str:
    """Return the readable part of a stored error, such as "ValueError [encrypted]"."""
    parsed = parse_error(stored)
    return stored if parsed is None else f"{parsed[0]} {ERROR_TAG}".strip()
