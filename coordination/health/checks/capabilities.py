"""Lets a project be developed on servers that lack what one of its features needs.

Django stops nearly every command on a check's error. A missing capability breaks only the calls
that need it, so it is an error only in `check --deploy` and `concord doctor`.
"""

from collections.abc import Callable, Iterable
from typing import Any, Final

from django.core.checks import CheckMessage, Warning, register  # noqa: A004

CAPABILITY_IDS: Final = frozenset(
    {
        "concord.E003",  # PostgreSQL for the coordinator
        "concord.E007",  # a database for a participant's mode
        "concord.E016",  # PostgreSQL or SQLite for a store
        "concord.E017",  # a file for SQLite's locks
        "concord.E122",  # prepared transactions
        "concord.E140",  # a majority of the acceptors
        "concord.E160",  # a durable Redis for a write-back cache
        "concord.E190",  # PostgreSQL for alerts
        "concord.E292",  # a coordinator and prepared transactions for ATOMIC_DATABASES
    }
)
"""Add an id only if its feature stops working. It must not go on with a weaker guarantee."""

_CONSEQUENCE: Final = "Other features work meanwhile. `concord doctor` reports this as an error."

SystemCheck = Callable[..., list[CheckMessage]]


class MissingCapability(Warning):
    """The warning that replaces an error. It keeps the id, which a project may have silenced."""

    def __init__(self, error: CheckMessage) -> None:
        hint = f"{error.hint} {_CONSEQUENCE}" if error.hint else _CONSEQUENCE
        super().__init__(error.msg, hint=hint, obj=error.obj, id=error.id)
        self.error = error


def register_capability_check(*tags: str) -> Callable[[SystemCheck], SystemCheck]:
    """Like Django's `register`, for a check that can report one of `CAPABILITY_IDS`."""

    def decorate(check: SystemCheck) -> SystemCheck:
        @register(*tags)
        def warn(**options: Any) -> list[CheckMessage]:
            return [
                MissingCapability(message) if message.id in CAPABILITY_IDS else message
                for message in check(**options)
            ]

        # Django does not tell a check about `--deploy`, so the warning is then shown as well.
        @register(*tags, deploy=True)
        def refuse(**options: Any) -> list[CheckMessage]:
            return [message for message in check(**options) if message.id in CAPABILITY_IDS]

        return check

    return decorate


def with_capability_errors(messages: Iterable[CheckMessage]) -> list[CheckMessage]:
    """Return the messages, with each missing capability as an error."""
    return [
        message.error if isinstance(message, MissingCapability) else message for message in messages
    ]
