"""The check that suggests `external` for a Saga or TCC class with `retry_on`."""

import io

import pytest
from django.core.checks import run_checks
from django.core.management import call_command

from coordination import TCC, Saga, checks, participant
from coordination.transactions.participants import registry


class Steps:
    using = "bank_b"

    def action(self, ctx): ...

    reserve = confirm = cancel = compensate = action


@pytest.fixture(autouse=True)
def _empty_registry(monkeypatch):
    monkeypatch.setattr(registry, "_registry", {})


def suggestions():
    messages = run_checks(tags=[checks.TAG], databases=[])
    return [message.msg for message in messages if message.id == "concord.I300"]


@pytest.mark.parametrize("base", [Saga, TCC])
@pytest.mark.parametrize("is_inherited", [False, True])
@pytest.mark.parametrize(
    ("options", "is_reported"),
    [
        ({"retry_on": (TimeoutError,)}, True),
        ({"retry_on": TimeoutError}, True),
        ({"retry_on": TimeoutError, "action": staticmethod(lambda ctx: None)}, True),
        ({"retry_on": TimeoutError, "external": True}, False),
        ({"retry_on": TimeoutError, "external": False}, False),
        ({}, False),
    ],
)
def test_class_is_reported_if_it_retries_and_does_not_set_external(
    base, is_inherited, options, is_reported
):
    parent = type("Parent", (Steps, base), options if is_inherited else {})
    type("Charge", (parent,), {"name": "card.charge"} | ({} if is_inherited else options))

    assert ["card.charge" in text for text in suggestions()] == ([True] if is_reported else [])


@pytest.mark.parametrize("mode", ["xa", "last"])
def test_function_is_not_reported(mode):
    participant("card.take", using="bank_b", mode=mode, retry_on=TimeoutError)(lambda ctx: None)

    assert suggestions() == []


def test_suggestion_is_shown_but_does_not_fail_at_the_level_of_warnings():
    type("Charge", (Steps, Saga), {"name": "card.charge", "retry_on": TimeoutError})
    output = io.StringIO()

    call_command("check", "--tag", checks.TAG, "--fail-level", "WARNING", stderr=output)

    assert "concord.I300" in output.getvalue()
