"""Names and op ids as people type them, on every store."""

from enum import Enum
from uuid import uuid4

import pytest

from coordination import counter


def test_name_and_op_id_with_spaces_are_kept_apart(using, name):
    # Enough names that several share a Redis shard with `name`.
    for number in range(40 if using == "redis" else 2):
        assert counter(f"{name} {number}", using=using).add(5, op_id="op") == 5
        assert counter(name, using=using).add(1, op_id=f"{number} op") == number + 1


@pytest.mark.cases(ci=1)
def test_uuid_and_int_are_the_same_as_their_text(using):
    name, op_id = uuid4(), uuid4()
    counter(name, using=using).add_many([(1, 17), (1, op_id)])
    same = counter(str(name), using=using)

    assert (same.add(1, op_id="17"), same.add(1, op_id=str(op_id)), same.get()) == (1, 2, 2)


def test_windows_keep_name_and_op_id_apart():
    name = uuid4()
    for number in range(40):
        assert counter.window(f"{name} {number}", per="3600", sliding=True).add(5, op_id=1) == 5
        assert counter.window(name, per=3600, sliding=True).add(op_id=f"{number} 1") == number + 1


def test_window_named_by_an_enum_member_keeps_its_released_key():
    class Names(str, Enum):  # noqa: UP042  a StrEnum formats as its value
        API = "api"

    assert f"{counter.window(Names.API, per=1).name}" == "Names.API"
