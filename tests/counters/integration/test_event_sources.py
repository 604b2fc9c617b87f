"""Observing and auditing the counters of every store, including each store's special cases."""

from __future__ import annotations

import json
import secrets
import threading

import pytest
from django.db import connections, transaction
from pytest_django import Settings

from coordination import counter, registry
from coordination.base.observer.event_log import EventLog
from coordination.base.observer.losses.tables import LossReport
from coordination.base.observer.polling_loop import drain
from coordination.base.observer.rebuild import rebuild
from coordination.base.observer.records import Violation
from coordination.base.observer.tables import Event
from coordination.connections.zookeeper.paths import quote_node_name
from coordination.connections.zookeeper.requests import Delete
from coordination.counters.core.types import CounterReading
from coordination.counters.observe.pruner import CounterPruner
from coordination.counters.observe.records import CounterRecord
from coordination.counters.observe.writer import CounterProjection
from coordination.counters.stores.backends import (
    counter_store,
    event_sources,
    state_readers,
    unmonitored_stores,
)
from coordination.counters.stores.event_source import CounterShardKey
from coordination.counters.stores.redis.store import shard_of, shard_prefix
from coordination.exceptions import BoundExceeded
from tests.support.counters.counter_observing import (
    RECORDS,
    _nothing_observed_yet,
    an_importer,
    an_observer,
    audit,
    clear,
    comparing,
    confirmed,
    events,
    judged,
    observe,
    only,
    record,
    records,
)
from tests.support.counters.counter_stores import (
    _django_db_helper,
)
from tests.support.locks.zookeeper_store import client_of
from tests.support.observing.observer_steps import run_sql
from tests.support.unusual_arguments import unusual_names

__all__ = ["_django_db_helper", "_nothing_observed_yet"]

pytestmark = pytest.mark.django_db(transaction=True)

STORES = ["redis", "database", "sqlite", "zookeeper"]


def begun(alias: str, settings: Settings) -> str:
    """Configure only this store, and skip the events that other tests left in it."""
    only(alias, settings)
    judged()
    clear(*RECORDS)
    return alias


@pytest.fixture(params=STORES)
def using(request: pytest.FixtureRequest, settings: Settings) -> str:
    return begun(request.getfixturevalue(f"{request.param}_counters"), settings)


@pytest.fixture
def database(database_counters: str, settings: Settings) -> str:
    return begun(database_counters, settings)


@pytest.fixture
def lite(sqlite_counters: str, settings: Settings) -> str:
    return begun(sqlite_counters, settings)


@pytest.fixture
def zookeeper(zookeeper_counters: str, settings: Settings) -> str:
    return begun(zookeeper_counters, settings)


@pytest.fixture
def name() -> str:
    return f"test:{secrets.token_hex(6)}"


def test_record_shows_the_saved_bounds_and_an_overdraft_is_no_violation(
    using: str, name: str
) -> None:
    counter(name, initial=5, minimum=0, maximum=50).add(1)
    counter(name, minimum=None).add(-40)
    counter(name).add_many([1] * 30)
    counter(name, minimum=None).add(-1)
    asking = comparing()
    judged(asking)
    verdict = audit(asking)
    row = record(name, store=using)

    assert (row.value, row.minimum, row.maximum) == (-5, 0, 50)
    assert (verdict.state, verdict.reason) == ("HOLDS", "")


def test_addition_by_name_to_a_deleted_counter_with_bounds_is_no_violation(
    using: str, name: str
) -> None:
    stock = counter(name, initial=10, minimum=5)
    stock.add(1)
    stock.delete()
    judged()
    assert record(name, store=using).minimum is None

    assert isinstance(stock.add_many([-9])[0], BoundExceeded)
    assert counter(name).add(1) == 1
    asking = comparing()
    judged(asking)

    assert audit(asking).state == "HOLDS"
    assert record(name, store=using).minimum == 5


def test_changes_are_recorded_and_audited_on_every_store(using: str, name: str) -> None:
    stock = counter(name, initial=100, minimum=0, maximum=200)
    stock.add(-2, op_id="order-1")
    stock.add(-2, op_id="order-1")
    assert stock.compare_and_set(98, 50)
    stock.add_many([1, 1, (-5, "order:9")])
    stock.adjust(3, actor="ada", reason="three came back", op_id="mend")
    asking = comparing()
    judged(asking)
    verdict = audit(asking)
    row = record(name, store=using)

    assert (row.value, row.writes, row.changes) == (50, 6, 6)
    assert (row.initial, row.minimum, row.maximum) == (100, 0, 200)
    assert (row.last["op_id"], row.last["actor"]) == ("mend", "ada")
    assert row.last["reason"] == "three came back"
    assert (verdict.state, verdict.reason) == ("HOLDS", "")
    assert [(c["store"], c["names"]) for c in verdict.evidence["comparisons"]] == [(using, 1)]
    assert [kind for kind, _ in events(name, store=using)] == [
        "added",
        "compare_and_set",
        "added",
        "added",
        "added",
        "added",
    ]
    assert counter(name).history(1)[0].actor == "ada"


def test_manual_reset_is_rejected_if_the_value_changed(using: str, name: str) -> None:
    stock = counter(name, initial=7)
    stock.add(5)
    assert not stock.reset_from(11, actor="ada", reason="start over again")
    assert stock.reset_from(12, actor="ada", reason="start over again", op_id="again")
    assert stock.reset_from(12, actor="ada", reason="start over again", op_id="again")
    stock.add(1)
    assert judged().state == "HOLDS"
    assert record(name, store=using).value == 8


def test_state_reader_returns_the_stored_values(using: str, name: str) -> None:
    counter(name).add(3)
    counter(name).add(4)
    (reader,) = state_readers()
    other = CounterShardKey(f"{name}-other")
    assert reader.states([CounterShardKey(name), other]) == {
        CounterShardKey(name): CounterReading(7, 2)
    }


def test_a_replay_gives_the_same_records(using: str, name: str) -> None:
    counter(name, minimum=0).add_many([1] * 40)
    counter(f"{name}-b", initial=5).add(1)
    observe()
    before = records()
    rebuild(EventLog("default"), [CounterProjection()])
    assert records() == before


@pytest.mark.cases(ci=1)
def test_concurrent_changes_are_all_audited(using: str, name: str) -> None:
    def work(number: int) -> None:
        for _ in range(10):
            counter(f"{name}-{number % 3}").add(1)
        connections.close_all()

    threads = [threading.Thread(target=work, args=(number,)) for number in range(6)]
    for thread in threads:
        thread.start()
    importer, observer = an_importer(), an_observer()
    while any(thread.is_alive() for thread in threads):
        importer.step()
        observer.step()
    for thread in threads:
        thread.join()
    verdict = judged(comparing())

    assert (verdict.state, verdict.checked) == ("HOLDS", 60)
    assert [row.value for row in CounterRecord.objects.all()] == [20, 20, 20]
    assert not CounterRecord.objects.filter(gap=True).exists()


def test_sharded_counter_is_shown_as_one(database: str, name: str) -> None:
    hot = counter(name, initial=1_000, shards=4)
    for number in range(40):
        hot.add(op_id=f"op-{number}")
    observe()
    lead = record(name, store=database)

    assert CounterRecord.objects.filter(counter=lead.key).count() > 2
    assert (lead.value, lead.shards, lead.changes) == (1_040, 4, 40)
    assert lead.rows == CounterRecord.objects.filter(counter=lead.key).count()
    assert sum(changes for _, changes in lead.rates) == 40
    assert lead.edition == 40

    hot.adjust(-40, actor="ada", reason="those were no visits")
    assert judged(comparing()).state == "HOLDS"
    assert record(name, store=database).value == 1_000 == hot.get()
    hot.reset_from(None, actor="ada", reason="begin the new year")
    hot.add(1)
    judged(comparing())
    assert record(name, store=database).value == 1_001 == hot.get()


def test_rolled_back_change_is_not_recorded(database: str, name: str) -> None:
    stock = counter(name)
    stock.add(1)
    with pytest.raises(RuntimeError), transaction.atomic():
        stock.add(1)
        raise RuntimeError
    with transaction.atomic():
        stock.add(1)
    assert judged(comparing()).checked == 2
    assert record(name, store=database).value == 2


def overwrite(using: str, name: str, stored: tuple[int, int] | None) -> None:
    """Write a counter's value and version directly to its store, or delete the counter."""
    if using == "redis":
        key = f"{shard_prefix(shard_of(name))}value:{name}"
        command = ("SET", key, f"{stored[0]} {stored[1]}") if stored else ("DEL", key)
        registry.redis_store(using).call(*command)
    elif using == "zookeeper":
        client, path = client_of(), f"{counter_store(using).top}/{quote_node_name(name)}"
        if stored:
            client.set(path, json.dumps([*stored, *json.loads(client.get(path)[0])[2:]]).encode())
        else:
            client.delete(path, recursive=True)
    else:
        update = "UPDATE concord_counter SET value = %s, version = %s"
        sql = update if stored else "DELETE FROM concord_counter"
        with connections[registry.settings_of(using).using].cursor() as cursor:
            cursor.execute(f"{sql} WHERE name = %s", [*(stored or ()), name])


@pytest.mark.cases(ci=6)
@pytest.mark.parametrize("busy", ["", "-other"], ids=["same", "other"])
@pytest.mark.parametrize("stored", [(99, 2), (15, 3), None], ids=["change", "duplicate", "delete"])
def test_damage_is_reported_once_under_traffic(
    using: str, name: str, stored: tuple[int, int] | None, busy: str
) -> None:
    counter(name).add_many([5, 5])
    counter(f"{name}-other").add()
    asking = comparing()
    assert judged(asking).state == "HOLDS"
    overwrite(using, name, stored)
    for _ in range(8):
        value = counter(name + busy).add()
        audit(asking)
        observe()

    assert [each.gid for each in Violation.objects.all()] == [f"{using} {name}"]
    lost = [each.lost for each in LossReport.objects.all()]
    assert lost == ([] if stored else [{"counters": 1, "additions": 2}])
    assert record(name + busy, store=using).value == value


def test_duplicated_row_is_a_violation(database: str, name: str) -> None:
    counter(name).add(3)
    columns = "concord_counter (name, shard, value, version)"
    run_sql(f"INSERT INTO {columns} VALUES (%s, 1, 3, 1)", name)
    assert confirmed().violations == 1


def test_healthy_shards_match_their_store(database: str, name: str) -> None:
    counter(name, shards=16, initial=7).add(3)
    assert confirmed().state == "HOLDS"


def _age_events() -> None:
    run_sql("UPDATE concord_event SET at = at - interval '8 days' WHERE object = 'counter'")


def _round(pruner: CounterPruner) -> None:
    while pruner.step():
        pass


@pytest.mark.cases(ci=1)
def test_pruning_keeps_the_last_and_unaudited_events(using: str) -> None:
    name = f"test:{secrets.token_hex(6)}"
    for _ in range(3):
        counter(name).add(1)
    observe()
    _age_events()
    pruner = CounterPruner("default", event_sources())
    _round(pruner)
    assert len(events(name, store=using)) == 3

    audit()
    _round(pruner)
    assert len(events(name, store=using)) == 1
    before = record(name, store=using).value
    rebuild(EventLog("default"), [CounterProjection()])
    assert record(name, store=using).value == before == 3
    counter(name).add(1)
    assert judged(comparing()).state == "HOLDS"
    assert (record(name, store=using).value, record(name, store=using).gap) == (4, False)


def test_recent_events_are_not_pruned(database: str, name: str) -> None:
    for _ in range(3):
        counter(name).add(1)
    judged()
    _round(CounterPruner("default", event_sources()))
    assert len(events(name, store=database)) == 3


def test_sqlite_prunes_only_old_imported_events(lite: str, name: str) -> None:
    def left() -> int:
        with connections[lite].cursor() as cursor:
            cursor.execute("SELECT count(*) FROM concord_counter_event")
            return int(cursor.fetchone()[0])

    for _ in range(3):
        counter(name).add(1)
    with connections[lite].cursor() as cursor:
        cursor.execute("UPDATE concord_counter_event SET at_us = at_us - 8 * 86400000000")
    pruner = CounterPruner("default", event_sources())
    _round(pruner)
    assert left() == 3

    judged()
    counter(name).add(1)
    _round(pruner)
    # The last imported event stays, to show that no later one is missing.
    assert left() == 2
    assert judged().state == "HOLDS"
    assert record(name, store=lite).value == 4


def test_trimmed_zookeeper_events_are_a_gap(
    zookeeper: str, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coordination.counters.stores.zookeeper.events.BATCH", 2)
    stock, other = counter(name), counter(f"{name}-b")
    stock.add(1)
    observe()
    for _ in range(5):
        stock.add(1)
    other.add(1)
    top = f"{registry.zookeeper_store(zookeeper).root}/concord/counters"
    gone = Delete(f"{top}/{name}/e/3")
    registry.zookeeper_store(zookeeper).execute(_commit(gone), deadline_ms=5_000)
    verdict = judged()

    assert verdict.state == "UNPROVEN"
    assert verdict.evidence["gaps"] == 1
    assert (record(name, store=zookeeper).value, record(name, store=zookeeper).gap) == (6, False)
    assert record(f"{name}-b", store=zookeeper).value == 1


def _commit(*steps: Delete) -> object:
    from coordination.connections.zookeeper.requests import Multi

    return Multi(steps)


def test_unmonitored_database_is_reported(settings: Settings) -> None:
    settings.COORDINATION = {
        "NODE": "test",
        "STORES": {
            "here": {"BACKEND": "database", "USING": "default"},
            "there": {"BACKEND": "database", "USING": "bank_a"},
        },
        "DEFAULT": "here",
    }
    assert unmonitored_stores() == ["there"]


def test_counter_events_reach_the_shared_feed(database: str, name: str) -> None:
    counter(name).add(1)
    drain(an_observer().step)
    event = Event.objects.get(name=f"{database} {name}")
    assert (event.object, event.version, event.seq is not None) == ("counter", 1, True)


def test_unusual_names_get_their_own_records(using):
    names = unusual_names()
    for number, name in enumerate(names, 1):
        counter(name).adjust(number, actor="ada", reason="stock take", op_id=f"op {number}")
    verdict = judged(comparing())

    assert [record(name, store=using).value for name in names] == [1, 2, 3, 4, 5, 6]
    assert [counter(name).history()[0].op_id for name in names[:2]] == ["op 1", "op 2"]
    assert (verdict.state, verdict.checked) == ("HOLDS", 6)
    (reader,) = state_readers()
    key = CounterShardKey(names[1], 0)
    assert reader.states([key])[key].value == 2


def test_name_that_ends_in_a_number_is_not_a_shard(database):
    for name, amount in (("a", 1), ("a 1", 100)):
        for number in range(20):
            counter(name, shards=2).add(amount, op_id=number)
    verdict = judged(comparing())

    assert [record(name, store=database).value for name in ("a", "a 1")] == [20, 2_000]
    assert {each.after - each.before for each in counter("a 1", shards=2).history()} == {100}
    assert (verdict.state, verdict.checked) == ("HOLDS", 40)
