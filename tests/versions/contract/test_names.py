"""`optimistic()` on every store that supports it."""

from typing import Any
from uuid import uuid4

import pytest

from coordination import optimistic
from coordination.exceptions import ConflictError, InvalidArgument, InvalidName, NotSupportedByStore
from coordination.versions.client.attempt import Attempt
from tests.support.guarded.optimistic_values import read, write, write_elsewhere
from tests.support.threads import at_once
from tests.support.unusual_arguments import unusual_names


@pytest.mark.cases(quick=1)
def test_unwritten_value_is_none_at_version_0(store: str, name: str) -> None:
    assert read(store, name) == (None, 0)


@pytest.mark.parametrize(
    "value", [0, "x", "", False, [1, [None]], {"a": {"b": 1.5}}, None, 2**53 - 1, "é\u2028"]
)
def test_value_round_trips(store: str, name: str, value: Any) -> None:
    write(store, name, value)
    assert read(store, name) == (value, 1)


def test_each_write_increments_the_version(store: str, name: str) -> None:
    for version in range(1, 4):
        for attempt in optimistic(name, using=store):
            with attempt as a:
                assert (a.version, a.number) == (version - 1, 1)
                a.set("not this")
                a.set(version)
                assert a.value == (version - 1 or None)
        assert attempt.succeeded
    assert read(store, name) == (3, 3)


def test_conflicting_attempt_is_retried(store: str, name: str) -> None:
    write(store, name, 10)
    seen = []
    for attempt in optimistic(name, using=store):
        with attempt as a:
            seen.append((a.number, a.value))
            if len(seen) == 1:
                write_elsewhere(store, name, 20)
            a.set(a.value + 1)

    assert seen == [(1, 10), (2, 20)]
    assert read(store, name) == (21, 3)


def test_only_one_concurrent_first_write_wins(store: str, name: str) -> None:
    seen = []
    for attempt in optimistic(name, using=store):
        with attempt as a:
            seen.append(a.value)
            if len(seen) == 1:
                write_elsewhere(store, name, "theirs")
            a.set("mine")

    assert seen == [None, "theirs"]
    assert read(store, name) == ("mine", 2)


@pytest.mark.parametrize("retries", [0, 2])
def test_conflict_on_the_last_attempt_raises(store: str, name: str, retries: int) -> None:
    tried = []
    with pytest.raises(ConflictError, match=r"conflicted .* in \d attempts?;") as told:
        for attempt in optimistic(name, using=store, retries=retries):
            with attempt as a:
                tried.append(a.number)
                write_elsewhere(store, name, len(tried))
                a.set("mine")

    assert tried == list(range(1, retries + 2))
    assert read(store, name) == (retries + 1, retries + 1)
    assert (told.value.name, told.value.store, told.value.applied) == (name, store, False)


@pytest.mark.parametrize("written_before", [True, False])
def test_an_attempt_that_only_reads_is_verified_too(
    store: str, name: str, written_before: bool
) -> None:
    if written_before:
        write(store, name, 1)
    seen = []
    for attempt in optimistic(name, using=store):
        with attempt as a:
            seen.append(a.value)
            if len(seen) == 1:
                write_elsewhere(store, name, 2)

    first = 1 if written_before else None
    # A read-only SQLite transaction sees one snapshot, so it serialises before the write.
    assert seen == ([first] if store == "lite" else [first, 2])


def test_exception_in_the_block_ends_the_loop_and_writes_nothing(store: str, name: str) -> None:
    tried = []
    with pytest.raises(ZeroDivisionError):
        for attempt in optimistic(name, using=store):
            with attempt as a:
                tried.append(a)
                a.set("mine")
                _ = 1 / 0

    assert len(tried) == 1
    assert not tried[0].succeeded
    assert read(store, name) == (None, 0)


def test_break_and_continue_still_write_the_value(store: str, name: str) -> None:
    for attempt in optimistic(name, using=store):
        with attempt as a:
            a.set(1)
            break
    for attempt in optimistic(name, using=store):
        with attempt as a:
            a.set(a.value + 1)
            continue
    for _ in optimistic(name, using=store):
        break
    assert read(store, name) == (2, 2)


def test_many_increments_at_once_end_with_the_exact_sum(store: str, name: str) -> None:
    def increment() -> None:
        for _ in range(10):
            optimistic.run(lambda a: a.set((a.value or 0) + 1), name, using=store, retries=1000)

    at_once(*[increment] * 4)

    assert read(store, name) == (40, 40)


def test_run_returns_the_functions_result(store: str, name: str) -> None:
    def take(a: Attempt) -> str:
        a.set([a.number])
        return f"taken at {a.version}"

    assert optimistic.run(take, name, using=store) == "taken at 0"


def test_attempt_is_usable_only_inside_its_block(store: str, name: str) -> None:
    for attempt in optimistic(name, using=store):
        for use in (lambda a: a.value, lambda a: a.version, lambda a: a.set(1)):
            with pytest.raises(InvalidArgument, match="with attempt as a"):
                use(attempt)
        with attempt as a:
            a.set(1)
        with pytest.raises(InvalidArgument, match="with attempt as a"):
            a.set(2)
        with pytest.raises(InvalidArgument, match="already been used"):
            with attempt:
                pytest.fail("entered")
    kept = []
    for attempt in optimistic(name, using=store):
        kept.append(attempt)
        break
    with pytest.raises(InvalidArgument, match="already been used"):
        with kept[0]:
            pytest.fail("entered")
    assert read(store, name) == (1, 1)


def test_a_loop_that_does_nothing_with_its_attempt_is_an_error(store: str, name: str) -> None:
    with pytest.raises(InvalidArgument, match="with attempt as a"):
        for _ in optimistic(name, using=store):
            pass


def test_nested_attempts_on_one_name_are_rejected(store: str, name: str) -> None:
    with pytest.raises(InvalidArgument, match="cannot be nested"):
        for attempt in optimistic(name, using=store):
            with attempt as a:
                a.set(1)
                write(store, name, 2)
    write(store, name, 3)  # the failed attempt left no state behind

    for attempt in optimistic(name, using=store):
        with attempt as a:
            write(store, f"{name}:other", 5)
            a.set(4)
    assert read(store, name) == (4, 2)
    assert read(store, f"{name}:other") == (5, 1)


@pytest.mark.cases(ci=1, of="store")
def test_non_json_value_is_rejected_immediately(store: str, name: str) -> None:
    for value, match in ((object(), "JSON cannot"), (2**53, "beyond"), ("x" * 300_000, "limit is")):
        with pytest.raises(InvalidArgument, match=match):
            write(store, name, value)
    assert read(store, name) == (None, 0)


@pytest.mark.parametrize(
    ("arguments", "options", "match"),
    [
        (("a*",), {}, "optimistic name"),
        ((None,), {}, "optimistic name"),
        (("a",), {"retries": -1}, "from 0 to 10000, not -1"),
        (("a",), {"retries": 1.5}, "must be an integer, not 1.5"),
        (("a",), {"retries": True}, "must be an integer"),
        (("a",), {"using": "reddis"}, "Did you mean 'redis'"),
    ],
)
def test_bad_input_is_refused_before_anything_is_sent(
    arguments: tuple[Any, ...], options: dict[str, Any], match: str
) -> None:
    with pytest.raises((InvalidArgument, InvalidName), match=match):
        optimistic(*arguments, **options)
    with pytest.raises((InvalidArgument, InvalidName), match=match):
        optimistic.run(lambda _: None, *arguments, **options)


def test_run_requires_a_function() -> None:
    with pytest.raises(InvalidArgument, match="takes a function first, not 'a'"):
        optimistic.run("a", lambda _: None)  # type: ignore[arg-type]


@pytest.mark.parametrize("backend", ["zookeeper", "rabbitmq"])
def test_unsupported_store_is_rejected_before_io(settings: Any, backend: str) -> None:
    redis = settings.COORDINATION["STORES"]["redis"]
    stores = {"redis": redis, "other": {"BACKEND": backend, "LOCATION": "127.0.0.1:1"}}
    settings.COORDINATION = {"NODE": "test", "STORES": stores, "DEFAULT": "redis"}
    with pytest.raises(NotSupportedByStore, match=backend):
        optimistic("a", using="other")


def test_body_that_returns_a_coroutine_writes_nothing(store: str, name: str) -> None:
    async def work() -> None:
        """Never awaited."""

    def body(attempt: Attempt) -> object:
        attempt.set(1)
        return work()

    with pytest.raises(InvalidArgument, match="has not run"):
        optimistic.run(body, name, using=store)
    assert optimistic.run(lambda a: a.value, name, using=store) is None


def test_unusual_names_are_separate_values(store):
    names = [*unusual_names(), uuid4()]
    for name in names:
        write(store, name, str(name))

    for name in map(str, names):
        assert read(store, name) == (name, 1)
