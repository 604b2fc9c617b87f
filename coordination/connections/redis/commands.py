"""Encodes commands in the Redis protocol."""

from collections.abc import Sequence

from hiredis import pack_command  # noqa: TID251

Argument = bytes | str | int | float
Command = Sequence[Argument]
_STRINGS = frozenset({bytes, str})


def encode_commands(commands: Sequence[Command]) -> bytes:
    """Return the bytes that send `commands`. Raises TypeError for an unsupported argument."""
    # The type stub allows only commands of one element.
    return b"".join([pack_command(_stringify_numbers(command)) for command in commands])  # type: ignore[arg-type]


def _stringify_numbers(command: Command) -> tuple[Argument, ...]:
    """Convert the numbers in a command to strings.

    hiredis 3.5 can do that itself, but crashes with SIGSEGV if a signal handler raises at that
    moment, as on Ctrl-C or Celery's soft time limit. Like hiredis, this accepts subclasses of
    float, but not of int.
    """
    return tuple(
        [
            repr(part)
            if (kind := type(part)) not in _STRINGS and (kind is int or issubclass(kind, float))
            else part
            for part in command
        ]
    )
