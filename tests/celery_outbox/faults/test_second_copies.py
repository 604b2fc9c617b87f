"""Real callers are killed, stalled, forked and ended between a publish and its record."""

from urllib.parse import urlsplit

import pytest

from tests.support.celery_outbox.site import BROKERS, celery_site
from tests.support.partitions.network import Network

TWO_QUEUES = (
    "exchange='topics', routing_key='news.sport', "
    "declare=[app.amqp.queues[name] for name in ('topic.a', 'topic.b')]"
)
#: The queue that shows the copies, and a call whose task id is `key`.
ROUTES = {
    "two queues": ("topic.a", f"plain.apply_async([key], task_id=key, {TWO_QUEUES})"),
    "another service": ("billing", "app.send_task('charge', [key], task_id=key, queue='billing')"),
}
DEFER = """
from coordination.celery_outbox.sending import sent_marks
from coordination.celery_outbox.sending.consumers import cache
from coordination.connections.celery.addresses import of_app
until(lambda: cache.get("default", of_app(app)))
"""


@pytest.fixture(scope="module", params=BROKERS)
def site(request, servers):
    with celery_site(request, request.param) as site:
        site.has_failpoints = True
        site.sweeper()
        yield site


def send(caller, route, key):
    caller(f"key = {key!r}\nwith transaction.atomic(): {ROUTES[route][1]}\nNone")


def settled(site, key):
    """Return a row's state and reason, once the sweeper has dealt with it."""
    of_task = "concord_celery_message WHERE task_id = %s AND state"
    hurry = "UPDATE concord_celery_message SET due_us = 1 WHERE task_id = %s AND state = 'saved'"
    site.sql(hurry, key)
    return site.wait(lambda: site.sql(f"SELECT state, reason FROM {of_task} <> 'saved'", key))[0]


@pytest.mark.guarantee(name="celery-outbox")
@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("route", ROUTES)
def test_killed_caller_leaves_at_most_one_copy(site, route):
    queue = ROUTES[route][0]
    expected = {
        "celery.committed": (1, False),
        "celery.publishing": (0, True),
        "celery.published": (1, True),
    }
    for failpoint, (copies, is_held) in expected.items():
        caller, key = site.caller(), f"{route} {failpoint}"
        send(caller, route, "declares the queue")
        site.purge(queue)
        site.arm("caller", failpoint, action="kill")
        with pytest.raises(ChildProcessError, match="died"):
            send(caller, route, key)

        assert (settled(site, key) == ("held", "unconfirmed")) == is_held, failpoint
        assert site.depth(queue) == copies, failpoint


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("route", ROUTES)
def test_stalled_link_delays_a_task_and_needs_no_operator(site, route):
    queue, port = ROUTES[route][0], urlsplit(site.broker.url).port
    with Network() as network:
        url = site.broker.url.replace(f":{port}/", f":{network.link('app', 'broker', port)}/")
        caller = site.caller(CELERY_BROKER_URL=url)
        send(caller, route, "pools a connection")
        site.purge(queue)
        with network.isolated("broker"):
            send(caller, route, route)
        # The link gave the broker another address.
        site.sql("UPDATE concord_celery_message SET broker = '' WHERE task_id = %s", route)

        assert settled(site, route)[0] != "held"
        assert site.depth(queue) == 1
        caller.kill()


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("site", ["redis"], indirect=True)
@pytest.mark.parametrize("ending", ["exit", "multiprocessing", "gevent"])
def test_deferred_mark_is_written_once_when_its_process_ends(site, ending):
    site.sql(
        "INSERT INTO concord_celery_worker (id, node, worker, queue, since_us, seen_us, prefetch, "
        "claims, is_receiving) SELECT %s, %s, 'w', %s, 0, extract(epoch FROM now()) * 1e6, 0, "
        "true, false",
        ending,
        site.name,
        ending,
    )
    program = f"""
{"from gevent import monkey; monkey.patch_all()" * (ending == "gevent")}
import django, multiprocessing
django.setup()
from tests.support.celery_outbox.site_tasks import *
{DEFER}
def send():
    plain.apply_async(["key"], queue={ending!r})
    assert sent_marks.deferred._thread.is_running
send()
if {ending == "multiprocessing"}:
    child = multiprocessing.get_context("fork").Process(target=send)
    child.start()
    child.join()
    assert child.exitcode == 0
"""
    process = site.start("program", "-c", program)

    assert process.popen.wait(120) == 0, process.log()
    rows = 2 if ending == "multiprocessing" else 1
    assert site.rows(ending, "state, sends") == {("sent", 1): rows}
