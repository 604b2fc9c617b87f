"""Arguments and return values are checked as they are read, and secrets are masked before a cut."""

import pytest

from coordination.django_tasks import enqueue_many, get_progress, many, report_progress
from coordination.django_tasks.framework import task
from coordination.django_tasks.operator.details import task_values
from coordination.django_tasks.tables import TaskRow
from coordination.exceptions import InvalidArgument
from coordination.security.redaction import redact
from tests.support.databases import ALIASES
from tests.support.django_tasks.task_queues import attempt_next
from tests.support.endless import cycle, doubled, endless, nested

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.cases(ci=1, of="anywhere", oldest=1),
]

UNBOUNDED = {"deep": lambda: nested(900), "cycle": cycle, "doubled": lambda: doubled(18)}


@task
def produce(kind):
    return UNBOUNDED[kind]()


@task
def log_in(options, filler):
    password = options.pop("password")
    report_progress(1, note="." * 198 + password)
    raise ValueError("." * filler + password)


@pytest.mark.parametrize("kind", UNBOUNDED)
def test_unbounded_argument_is_rejected_with_its_position(anywhere, name, declare, kind):
    problem = "nested deeper than 200|takes more than"
    with pytest.raises(InvalidArgument, match=problem):
        declare().enqueue(value=UNBOUNDED[kind]())
    with pytest.raises(InvalidArgument, match=rf"calls\[1\].*({problem})"):
        enqueue_many(declare(), [(1,), (UNBOUNDED[kind](),)])


def test_deepest_argument_runs(anywhere, name, declare):
    result = declare().enqueue(value=nested(199))
    attempt_next(anywhere, name)
    result.refresh()

    assert result.return_value == nested(199)


@pytest.mark.parametrize("kind", UNBOUNDED)
def test_unbounded_return_value_fails_the_task(anywhere, name, declare, kind):
    result = declare(produce).enqueue(kind)
    attempt_next(anywhere, name)
    result.refresh()

    assert (result.status, result.errors[0].exception_class) == ("FAILED", InvalidArgument)


def test_endless_calls_are_rejected_by_count_and_by_size(anywhere, name, declare, monkeypatch):
    monkeypatch.setattr("coordination.kernel.iterables.ITERATOR_ITEMS_MAX", 100)
    monkeypatch.setattr(many, "ITERATOR_BYTES_MAX", 10_000)

    with pytest.raises(InvalidArgument, match="at most 100 items"):
        enqueue_many(declare(), endless(lambda number: (number,), fail_after=101))
    with pytest.raises(InvalidArgument, match="at most 10000 bytes"):
        enqueue_many(declare(), endless(lambda _: ("x" * 1_000,), fail_after=20))
    assert len(enqueue_many(declare(), [("x" * 1_000,)] * 101)) == 101


@pytest.mark.parametrize(("password", "filler"), [("Zq-plum", 1_986), ("Zq\0plum", 0)])
def test_cut_or_cleaned_secret_is_not_shown(anywhere, name, declare, password, filler):
    result = declare(log_in).enqueue({"password": password}, filler)
    attempt_next(anywhere, name)
    row = TaskRow.objects.using(anywhere.database).get(pk=result.id)

    assert "Zq" not in redact(task_values(row).text(row.errors[0]["traceback"]))
    assert "Zq" not in get_progress(result.id).note
