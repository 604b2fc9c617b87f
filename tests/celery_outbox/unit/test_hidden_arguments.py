"""Which `argsrepr` and `kwargsrepr` are substitutes, and what a viewer then sees."""

from datetime import UTC, datetime
from decimal import Decimal
from types import SimpleNamespace

import pytest
from celery import Celery, group, signature

from coordination.celery_outbox import hidden_arguments, payloads
from coordination.celery_outbox.operator.arguments import masked_line, read_arguments
from coordination.celery_outbox.outgoing import PARAMETERS_HEADER
from coordination.connections.celery.messages import EncodedMessage
from coordination.security.parameters import Parameters
from coordination.security.redaction import HiddenValue, revealed

LONG = "x" * 3_000
ANY_ARGUMENTS = Parameters((), 0, "args")


def stored(args, kwargs, encoding=None, parameters=ANY_ARGUMENTS, **options):
    message = Celery(set_as_current=False).amqp.as_task_v2("id", "task", args, kwargs, **options)
    message.headers[PARAMETERS_HEADER] = {"task": parameters}
    encoded = EncodedMessage.encode(message.body, {"headers": message.headers, **(encoding or {})})
    return SimpleNamespace(id="row", task="task", payload=payloads.to_payload(encoded, "row"))


@pytest.mark.parametrize(
    ("args", "kwargs"),
    [
        ((), {}),
        ((1,), {"to": "it's Ann"}),
        ([(1, (2,)), {3: None}], {"deep": [[[[[1]]]]]}),
        ((datetime(2027, 1, 5, tzinfo=UTC), Decimal("1.50")), {}),
        ((LONG, "tail"), {"many": list(range(999))}),
    ],
)
def test_celerys_own_text_hides_nothing(args, kwargs):
    arguments = read_arguments(stored(args, kwargs))

    assert (type(arguments.args), type(arguments.kwargs)) == (list, dict)


@pytest.mark.parametrize(
    ("args", "kwargs", "options", "line"),
    [
        ((7, "code"), {"to": "ann"}, {"argsrepr": "(7, '***')"}, "(7, '***'), to=\"ann\""),
        ((7,), {"pin": "code"}, {"kwargsrepr": "<hidden>"}, "7, <hidden>"),
        (("code",), {"pin": "code"}, {"argsrepr": "", "kwargsrepr": "{}"}, ""),
        ((LONG, "code"), {}, {"argsrepr": repr((LONG, "***"))}, repr((LONG, "***"))),
    ],
)
def test_substitute_is_shown_instead_of_the_values(args, kwargs, options, line):
    row = stored(args, kwargs, {"compression": "zlib"}, **options)

    assert masked_line(row) == line
    assert list(map(revealed, read_arguments(row))) == [list(args), kwargs]


def test_signature_among_the_arguments_keeps_its_substitute():
    row = stored(["group", signature("pay", ["code"]).set(argsrepr="(***)")], {})

    assert isinstance(read_arguments(row).args, HiddenValue)
    assert ("code" in masked_line(row), '"pay"' in masked_line(row)) == (False, True)


def test_body_that_is_not_json_is_shown_as_celery_logs_it():
    row = stored((7,), {"password": "hunter2"}, {"serializer": "pickle"})

    assert masked_line(row) == "(7,), {'password': '[redacted]'}"


@pytest.mark.parametrize(
    ("serializer", "line"), [("json", '"[redacted]"'), ("pickle", "[redacted]")]
)
def test_unknown_tasks_positional_arguments_are_hidden(serializer, line):
    assert masked_line(stored((7,), {}, {"serializer": serializer}, parameters=None)) == line


def test_successors_are_found_in_a_group_that_was_built_from_a_generator():
    members = group(signature(name, (1,)) for name in ("first", "second"))
    options = {"chain": [signature("last", (2,)), members]}

    assert hidden_arguments.successor_names(options) == {"first", "second", "last"}
