"""How a worker uses its database, and does without it. Each test has its own queue and worker."""

import pytest

from tests.support.celery_outbox.database_route import DatabaseRoute
from tests.support.celery_outbox.site_scenarios import ON_EACH_BROKER, overlapping
from tests.support.waiting import pass_time

pytestmark = [ON_EACH_BROKER, pytest.mark.cases(oldest="all")]
ON_EACH_POOL = pytest.mark.parametrize(
    "pool",
    ["prefork", *(pytest.param(p, marks=pytest.mark.soak) for p in ("solo", "threads", "gevent"))],
)


def prepare(site):
    """No sweeper runs, so that only the worker can end a row."""
    site.plain_caller = site.caller(outbox=["!idle"])


@overlapping
def test_endings_of_an_outage_are_saved_after_it(site):
    with DatabaseRoute(site) as route:
        worker = site.worker("endings", DATABASES=route.databases).ready()
        running = site.send("late", "endings", "endings", gate="never")
        site.wait(lambda: site.starts("endings"))

        route.cut()
        site.call(f"app.control.revoke({running!r}, terminate=True)")
        site.wait(lambda: "Terminating" in worker.log())
        site.wait(lambda: "cannot record tasks" in worker.log())
        pass_time(4)  # for further tries
        route.heal()

        assert site.settled("endings") == {"revoked": 1}


@pytest.mark.guarantee(name="celery-outbox")
@pytest.mark.parametrize("fault", ["cut", pytest.param("freeze", marks=pytest.mark.soak)])
@ON_EACH_POOL
@overlapping
def test_outage_returns_waiting_tasks_in_order_and_spares_excluded_ones(site, pool, fault):
    queue, free = f"paused.{pool}.{fault}", f"free.{pool}.{fault}"
    with DatabaseRoute(site) as route:
        worker = site.worker(f"{queue},{free}", pool=pool, DATABASES=route.databases).ready()
        link = f"link=idle.si('{queue} successor').set(queue='{queue}')"
        site.send("idle", f"{queue} 0", queue, gate=queue, options=link)
        site.wait(lambda: site.starts(f"{queue} 0"))
        for number in range(1, 4):
            last = site.send("idle", f"{queue} {number}", queue, options="time_limit=20")
        if pool in ("prefork", "threads"):
            site.wait(lambda: site.noted(f"received {last}"))

        getattr(route, fault)()
        site.wait(lambda: "cannot record tasks" in worker.log())
        if pool in ("prefork", "threads"):
            site.wait(lambda: site.depth(queue) == 3)
        site.open_gate(queue)
        site.wait(lambda: site.depth(queue) == 4 and "is paused" in worker.log())
        site.plain_caller(f"idle.apply_async([{free!r}], queue={free!r}).id")
        site.wait(lambda: site.starts(free))
        assert started(site, queue) == ["0"]
        assert "undeliverable" not in worker.log() or pool == "gevent"
        route.heal()

        site.wait(lambda: site.rows(queue)["succeeded"] == 5, queue)
        assert started(site, queue) == ["0", "1", "2", "3", "successor"]
        assert site.rows(queue, "sends, starts, crashes") == {(1, 1, 0): 5}


@overlapping
def test_outage_resumes_an_added_queue_but_not_one_that_was_cancelled_meanwhile(site):
    with DatabaseRoute(site) as route:
        worker = site.worker("cancelled,resumed", DATABASES=route.databases).ready()
        # Before 5.7, Celery does not list a declared queue that `--queues` has left out.
        worker.command("add_consumer", "ranked")
        route.cut()
        site.wait(lambda: "cannot record tasks" in worker.log())
        for queue in ("cancelled", "ranked", "resumed"):
            site.send("idle", queue, queue)
            site.wait(lambda: f"{queue!r} is paused" in worker.log())  # noqa: B023

        worker.command("cancel_consumer", "cancelled")
        route.heal()

        site.wait(lambda: site.starts("ranked") and site.starts("resumed"))
        assert "'cancelled' is resumed" not in worker.log()
        assert site.depth("cancelled") == 1


@overlapping
def test_worker_that_can_only_read_drops_what_a_claim_would_refuse(site):
    states = ("discarded", "running", "succeeded", "expired", "sent")
    ids = [site.send("idle", f"read {state}", "reading") for state in states]
    site.wait(lambda: site.rows("reading") == {"sent": len(states)})
    for state, task_id in zip(states, ids, strict=True):
        site.sql("UPDATE concord_celery_message SET state = %s WHERE task_id = %s", state, task_id)
    site.sql("DELETE FROM concord_celery_message WHERE queue = 'reading' AND state = 'expired'")
    read_only = site.database(OPTIONS={"options": "-c default_transaction_read_only=on"})

    site.worker("reading", DATABASES=read_only).ready()

    site.wait(lambda: site.starts("read sent"))
    assert started(site, "read") == ["expired", "sent"]  # the first has no row any more


def started(site, queue):
    lines = (site.folder / "notes").read_text().splitlines()
    return [line.split()[-1] for line in lines if line.startswith(f"start {queue} ")]


@pytest.mark.parametrize("database", ["absent", "read-only"])
@overlapping
def test_worker_that_cannot_write_runs_tasks_as_plain_celery(site, database):
    read_only = site.database(OPTIONS={"options": "-c default_transaction_read_only=on"})
    worker = site.worker(database, DATABASES={} if database == "absent" else read_only).ready()
    # On a busy machine, the worker stops waiting for the database's first answer.
    site.wait(lambda: "runs its tasks as plain Celery does" in worker.log())

    site.send(
        "idle", database, database, options=f"link=idle.si('{database}').set(queue='{database}')"
    )

    site.wait(lambda: site.starts(database) == 2)
    assert site.rows(database, "state, starts") == {("sent", 0): 1}


@overlapping
def test_tasks_without_a_database_open_no_connection_also_for_their_successors(site):
    with DatabaseRoute(site) as route:
        site.worker("many", slots=6, DATABASES=route.databases).ready()
        link = "link=idle.si('many successors').set(queue='many')"
        site.send("idle", "many", "many", copies=6, gate="many", options=link)
        site.wait(lambda: site.starts("many") == 6)

        site.open_gate("many")
        site.send("enum_sender", "many", "many")

        site.wait(lambda: site.rows("many")["succeeded"] == 14, "many")
        assert route.connections() <= 3


@overlapping
def test_only_a_free_process_gets_a_claim_and_a_waiting_row_is_written_once(site):
    site.worker("waiting", "--max-tasks-per-child=1", slots=2, prefetch=8).ready()
    site.send("idle", "recycling", "waiting", copies=4)
    site.send("idle", "waiting", "waiting", copies=6, gate="waiting")
    site.wait(lambda: site.starts("waiting") == 2)
    held = (
        "SELECT xmin::text FROM concord_celery_message WHERE queue = 'waiting' AND state = 'sent'"
    )
    held += " AND due_us > sent_us + 60000000 ORDER BY id"
    site.wait(lambda: len(site.sql(held)) == 4, "waiting")
    versions, lease = site.sql(held), site.rows("waiting", "due_us")

    site.wait(lambda: site.rows("waiting", "due_us") != lease)  # the running tasks are renewed

    assert site.sql(held) == versions
    assert site.rows("waiting") == {"succeeded": 4, "running": 2, "sent": 4}


@overlapping
def test_once_is_acknowledged_at_its_start_and_a_revoked_task_is_reported(site):
    worker = site.worker("acks", slots=2).ready()
    ids = [site.send(task, "acks", "acks", gate="acks") for task in ("atomic", "late")]
    revoked = site.send("plain", "acks revoked", "acks")
    site.wait(lambda: site.starts("acks") == 2 and site.noted(f"received {revoked}"))

    def acknowledged():
        query = f"app.control.inspect([{worker.hostname!r}], timeout=60).active()"
        (tasks,) = site.call(query).values()
        return len(tasks) == 2 and {task["id"]: task["acknowledged"] for task in tasks}

    assert site.wait(acknowledged) == dict(zip(ids, (True, False), strict=True))
    site.call(f"app.control.revoke({revoked!r})")
    site.wait(lambda: site.rows("acks")["revoked"])
    site.open_gate("acks")

    site.wait(lambda: site.call(f"app.AsyncResult({revoked!r}).state") == "REVOKED")
    assert site.settled("acks", "state, starts") == {("succeeded", 1): 2, ("revoked", 0): 1}


@overlapping
def test_lease_is_renewed_while_a_task_blocks_gevents_loop(site):
    site.worker("blocked", pool="gevent").ready()
    site.send("blocking", "blocked", "blocked", seconds=600)
    site.wait(lambda: site.starts("blocked"))

    site.wait(lambda: site.rows("blocked", "due_us > started_us + 12000000")[True], "blocked")
