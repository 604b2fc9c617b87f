"""Suggests `external` for the Saga and TCC classes that seem to call another service."""

from collections.abc import Iterator
from operator import attrgetter
from typing import Any

from django.core.checks import CheckMessage, Info, register

from coordination.checks.registration import TAG


@register(TAG)
def check_external_steps(**_: Any) -> list[CheckMessage]:
    """Report (I300) each class that has `retry_on`, but does not set `external` either way.

    This is only a guess, so it is no warning: `check --fail-level WARNING` still passes.
    """
    from coordination.transactions.participants.registry import TCC, Saga, project_participants

    # The registry does not tell a Saga class from a function with mode="last".
    class_names = {*_participant_names(Saga), *_participant_names(TCC)}
    return [
        Info(
            f"Participant {participant.name} has retry_on, but does not set external. If it "
            "calls another service and the reply is lost, an abort does not undo that call.",
            hint="Set external = True on its class if its work reaches beyond its database; see "
            "'Take a payment' in Concord's manual. Otherwise set external = False.",
            id="concord.I300",
        )
        for participant in sorted(project_participants(), key=attrgetter("name"))
        if participant.name in class_names and participant.retry_on and participant.external is None
    ]


def _participant_names(base: type[object]) -> Iterator[str]:
    for subclass in base.__subclasses__():
        if isinstance(name := vars(subclass).get("name"), str):
            yield name
        yield from _participant_names(subclass)
