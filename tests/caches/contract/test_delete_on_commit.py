"""`delete_on_commit` deletes a value when the transaction that changes its row commits."""

import threading
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
from django.contrib.auth.models import Group
from django.core.cache import caches
from django.db import connection, transaction
from django.db.models.functions import Now
from pytest_django import Settings

from coordination.caches.backends.coherent import CoherentCache
from coordination.caches.client import pending_deletions
from coordination.caches.stores.tables import CacheRemoval
from coordination.exceptions import InvalidArgument
from tests.support.caches.backends import Make, entry
from tests.support.connections.own_redis import OwnRedis
from tests.support.deadlines import GENEROUS_S, short_deadline
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture(autouse=True)
def row() -> None:
    Group.objects.all().delete()  # a new database has the groups that migrations create
    Group.objects.create(pk=1, name="old")


@pytest.fixture
def project(backend: str, settings: Settings) -> Iterator[CoherentCache]:
    """The project's default cache."""
    settings.CACHES = {
        "default": {**entry(backend), "KEY_PREFIX": f"test-{uuid.uuid4().hex[:12]}"},
    }
    cache = caches["default"]
    assert isinstance(cache, CoherentCache)
    yield cache
    cache.clear()


def load() -> str:
    return Group.objects.get(pk=1).name


def rename(cache: CoherentCache, name: str) -> None:
    Group.objects.filter(pk=1).update(name=name)
    cache.delete_on_commit("name")


def elsewhere(call: Callable[[], object]) -> object:
    """Return the result of a call on another database connection."""

    def work() -> object:
        try:
            return call()
        finally:
            connection.close()

    with ThreadPoolExecutor(1) as threads:
        return threads.submit(work).result()


def test_value_is_deleted_at_the_commit_and_not_before(project: CoherentCache) -> None:
    assert project.get_or_set("name", load) == "old"
    with transaction.atomic():
        rename(project, "new")
        assert elsewhere(lambda: project.get_or_set("name", load)) == "old"
        assert CacheRemoval.objects.count() == 1
    assert project.get("name") is None
    assert project.get_or_set("name", load) == "new"
    assert project.get("name") == "new", "it is kept again"
    assert CacheRemoval.objects.count() == 0


def test_a_rollback_removes_nothing(project: CoherentCache) -> None:
    version = written(project)
    with pytest.raises(LookupError), transaction.atomic():
        rename(project, "new")
        raise LookupError
    with transaction.atomic():
        Group.objects.create(pk=2, name="another")
    assert written(project) == version
    assert CacheRemoval.objects.count() == 0


def test_a_savepoint_that_was_rolled_back_removes_nothing(project: CoherentCache) -> None:
    project.set("other", 1)
    version = written(project)
    with transaction.atomic():
        project.delete_on_commit("other")
        with pytest.raises(LookupError), transaction.atomic():
            rename(project, "new")
            raise LookupError
    assert project.get("other") is None
    assert written(project) == version


def written(cache: CoherentCache) -> int:
    """Return the value's version, computing the value if it is missing."""
    cache.get_or_set("name", load)
    with cache.reading("linearizable"):
        entry = cache.get_entry("name")
    assert entry is not None
    return entry.version


def test_value_is_deleted_at_once_outside_a_transaction(project: CoherentCache) -> None:
    project.set_many({"a": 1, "b": 2, "c": 3})
    project.delete_on_commit("a", "b")
    assert project.get_many(["a", "b", "c"]) == {"c": 3}


def test_rejected_when_autocommit_is_off(project: CoherentCache) -> None:
    project.set("name", "old")
    transaction.set_autocommit(False)
    try:
        with pytest.raises(InvalidArgument, match="autocommit off"):
            rename(project, "new")
        transaction.rollback()
    finally:
        transaction.set_autocommit(True)
    assert project.get("name") == "old"


def test_get_or_set_in_the_transaction_recomputes_without_storing(project: CoherentCache) -> None:
    assert project.get_or_set("name", load) == "old"
    with pytest.raises(LookupError), transaction.atomic():
        rename(project, "new")
        assert project.get_or_set("name", load) == "new"
        raise LookupError
    assert project.get_or_set("name", load) == "old"


def test_reader_of_the_old_row_cannot_cache_it_after_the_commit(
    project: CoherentCache,
) -> None:
    has_read, go = threading.Event(), threading.Event()

    def load_slowly() -> str:
        name = load()
        has_read.set()
        go.wait(30)
        return name

    with ThreadPoolExecutor(1) as threads:
        late = threads.submit(elsewhere, lambda: project.get_or_set("name", load_slowly))
        assert has_read.wait(30)
        with transaction.atomic():
            rename(project, "new")
        go.set()
        assert late.result() == "old", "he came before the commit"
    assert project.get("name") is None
    assert project.get_or_set("name", load) == "new"


@pytest.mark.cases(ci=1)
def test_process_killed_after_its_commit_leaves_no_old_value(
    project: CoherentCache, make: Make, die_at: Callable[[str, Callable[[], object]], None]
) -> None:
    assert project.get_or_set("name", load) == "old"

    def change() -> None:
        with transaction.atomic():
            rename(project, "new")

    die_at("cache.commit.after", change)
    assert load() == "new"
    until(lambda: project.get("name") is None, "it is heard of")
    assert project.get_or_set("name", load) == "new"

    assert CacheRemoval.objects.count() == 1
    until(lambda: pending_deletions.sweep_database("default") == 1, "it is carried out")
    assert CacheRemoval.objects.count() == 0
    assert project.get_or_set("name", load) == "new"
    assert project.get("name") == "new", "it is kept again"


def test_commits_whose_hooks_run_in_the_other_order_converge(project: CoherentCache) -> None:
    committed, go = threading.Event(), threading.Event()
    assert project.get_or_set("name", load) == "old"

    def commit_first() -> None:
        with transaction.atomic():
            # This hook runs before the one that deletes the value.
            transaction.on_commit(lambda: committed.set() or go.wait(30))  # type: ignore[func-returns-value]
            rename(project, "first")

    with ThreadPoolExecutor(1) as threads:
        first = threads.submit(elsewhere, commit_first)
        assert committed.wait(30)
        assert project.get_or_set("name", load) == "first"
        with transaction.atomic():
            rename(project, "second")
        assert project.get_or_set("name", load) == "second"
        go.set()
        first.result()
    assert project.get_or_set("name", load) == "second"
    assert project.get("name") == "second"


@pytest.mark.cases(ci=1)
def test_commit_succeeds_when_the_cache_is_unreachable(
    backend: str,
    settings: Settings,
    own_redis: OwnRedis,
) -> None:
    said = entry(backend, DEADLINE=GENEROUS_S)
    settings.CACHES = {"default": {**said, "LOCATION": own_redis.url}}
    cache = caches["default"]
    assert isinstance(cache, CoherentCache)
    assert cache.get_or_set("name", load) == "old"

    own_redis.freeze()
    with short_deadline(cache.tiers.values, cache.tiers.values.store), transaction.atomic():
        rename(cache, "new")
    assert load() == "new"
    own_redis.thaw()

    # Redis may have applied the deletion when it resumed, but that is not guaranteed.
    until(lambda: pending_deletions.sweep_database("default") == 1, "it is carried out")
    assert cache.get_or_set("name", load) == "new"


@pytest.mark.cases(ci=1)
def test_commit_waits_only_once_for_an_unreachable_cache(
    backend: str,
    settings: Settings,
    own_redis: OwnRedis,
) -> None:
    settings.CACHES = {"default": {**entry(backend, DEADLINE=1), "LOCATION": own_redis.url}}
    cache = caches["default"]
    assert isinstance(cache, CoherentCache)
    cache.set("name", "old")

    own_redis.freeze()
    # A wait for each deletion would outlast the time limit of the test.
    with transaction.atomic():
        for number in range(200):
            cache.delete_on_commit(f"name-{number}")
    own_redis.thaw()
    assert CacheRemoval.objects.count() == 200


def test_unreachable_cache_does_not_block_the_sweep_of_others(
    project: CoherentCache, backend: str, settings: Settings, own_redis: OwnRedis
) -> None:
    away = {**entry(backend, DEADLINE=0.3), "LOCATION": own_redis.url}
    settings.CACHES = {**settings.CACHES, "away": away}
    own_redis.freeze()
    project.set("name", "old")
    long_ago = Now() - timedelta(minutes=1)
    CacheRemoval.objects.bulk_create(
        CacheRemoval(cache=alias, names=[project.make_key("name")], token="t", created_at=long_ago)
        for alias in ["away"] * pending_deletions.BATCH + ["default"]
    )
    assert pending_deletions.sweep_database("default") == 1
    assert caches["default"].get("name") is None
    assert CacheRemoval.objects.count() == pending_deletions.BATCH


def test_cache_outside_the_settings_is_rejected_in_a_transaction(make: Make) -> None:
    with transaction.atomic(), pytest.raises(InvalidArgument, match="CACHES"):
        make().delete_on_commit("name")


@pytest.mark.cases(ci=1)
def test_key_blocked_by_a_dead_transaction_can_be_cached_after_a_timeout(
    project: CoherentCache,
) -> None:
    name = project.make_key("name").encode()
    project.tiers.delete_many([name], token="dead", mark_ms=500)
    assert project.get_or_set("name", load) == "old"

    def is_stored() -> bool:
        return project.get_or_set("name", load) == project.get("name")

    until(is_stored, "it is kept again")
