"""A secret that passes through every primitive is masked wherever it could be displayed."""

import json
import threading
from base64 import b64encode

import pytest
from django.core.management import call_command

from coordination import conf, queue, registry
from coordination.base.observer.feed import stream_key
from coordination.queues import operations
from coordination.queues.observe.records import MessageRecord
from coordination.security.redaction import MASK
from coordination.transactions.stores.tables import Branch, Transaction
from dashboard.format.links import message_url, queue_url
from tests.support.dashboard import queues, users
from tests.support.dashboard.secret_scene import PAYLOAD, SECRET, crawl, send_secret
from tests.support.dashboard.transactions import Story, observe
from tests.support.dashboard.users import make_user, session_of, signed_in, viewer
from tests.support.dashboard.websocket import tab
from tests.support.databases import ALIASES
from tests.support.django_tasks import task_bodies
from tests.support.django_tasks.task_queues import run_all_tasks

web, settled = users.web, users.settled

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.usefixtures("settled"),
]


@pytest.fixture
def root():
    return signed_in(make_user("root", is_staff=True, is_superuser=True))


def configure(settings, **options):
    settings.COORDINATION = {**settings.COORDINATION, **options}


def encrypt_with(settings, key_id):
    configure(settings, ENCRYPTION={"KEYS": {key_id: b64encode(key_id.encode() * 32).decode()}})


def topics_of(scene):
    details = [f"transaction:{scene.gid}", f"lock:{scene.names['lock']}"]
    return ["overview", "transactions", *details, f"queue:redis {scene.name}"]


def task_pages(database, name):
    """Run tasks with the secret in arguments, result and traceback. Return their pages."""
    results = [
        task_bodies.echo.using(queue_name=name).enqueue(value=PAYLOAD),
        task_bodies.third_time.using(queue_name=name).enqueue(f"password={SECRET}"),
    ]
    run_all_tasks(database, database.queue(name))
    # The large integer makes Concord store the arguments in an encoded form.
    waiting = task_bodies.echo.using(queue_name=name).enqueue(PAYLOAD | {"n": 2**70})
    record = queues.record(f"tasks.{name}", store=database.store)
    queues.message(record, "waiting", message=waiting.id)
    pages = [f"/task-results/{each.id}/" for each in (*results, waiting)]
    return [*pages, message_url(database.store, waiting.id)]


@pytest.mark.cases(ci=0)
def test_no_page_or_export_shows_the_secret_unless_redaction_is_off(root, settings, database, name):
    scene = send_secret()
    carriers = [
        *scene.pages.values(),
        *scene.admin_pages.values(),
        *task_pages(database, name),
        f"/transactions/{scene.gid}/events.json",
        queue_url("redis", scene.name),
        "/transactions/",
        "/transactions/?format=csv",
        "/transactions/?format=json",
        *(f"/feed.json?topic={topic}" for topic in topics_of(scene)[1:]),
    ]
    letter = MessageRecord.objects.get(key=f"redis {scene.name}")
    discard = {"action": "discard", "_selected_action": letter.pk}

    def posted():
        confirmation = root.post("/admin/coordination/messagerecord/", discard)
        return {"export": scene.export(root).text, "confirmation": confirmation.text}

    pages = crawl(root, *carriers, "/", "/admin/", "/feed.json?topic=overview") | posted()
    assert [address for address, text in pages.items() if SECRET in text] == []
    assert [address for address in carriers if MASK not in pages[address]] == []
    assert len(pages) > 2 * len(carriers)
    holder = root.get(scene.pages["lock"]).context["data"]["row"]["holders"][0]
    assert holder["metadata"] == {"job": "import", "token": MASK}
    assert f"&quot;token&quot;: {holder['token']}" in pages[scene.admin_pages["lockrecord"]]

    configure(settings, REDACT=None)
    pages = {address: root.get(address).text for address in carriers} | posted()
    assert [address for address, text in pages.items() if SECRET not in text] == []


@pytest.mark.cases(ci=0)
def test_a_poll_reuses_no_result_from_before_redaction_was_turned_on(root, settings):
    address = f"/feed.json?topic=transaction:{send_secret().gid}"
    configure(settings, REDACT=None)
    assert SECRET in root.get(address).text
    configure(settings, REDACT="password|token")
    assert SECRET not in root.get(address).text


def test_no_socket_frame_shows_the_secret(web):
    scene = send_secret()
    with tab(web, session_of(viewer())) as client:
        for topic in topics_of(scene):
            client.say(t="sub", topic=topic)
            snapshot = client.next("snap", topic=topic)
            assert topic == "overview" or MASK in json.dumps(snapshot)
        story = Story(args=PAYLOAD)
        topic = f"transaction:{story.gid}"
        client.say(t="sub", topic=topic)
        client.next("snap", topic=topic)
        observe(story.refused(f"bad password={SECRET}"))
        while "transaction.ended" not in json.dumps(client.frames[-1]):
            client.next("snap", "d", topic=topic)
    assert f"bad password={MASK}" in json.dumps(client.frames)
    assert SECRET not in json.dumps(client.frames)


@pytest.mark.parametrize("is_on", [True, False])
def test_no_span_or_log_shows_the_secret_unless_redaction_is_off(is_on, settings, traced, caplog):
    if not is_on:
        configure(settings, REDACT=None)
    stop = threading.Event()

    def handler(delivery):
        stop.set()
        raise ValueError(f"cannot charge {delivery.body}")

    with caplog.at_level("DEBUG", "coordination"), traced.tracer.start_as_current_span("request"):
        jobs = queue(send_secret().name, using="redis")
        jobs.publish(PAYLOAD)
        jobs.run(handler, concurrency=1, stop=stop)
    for text in json.dumps(traced.spans), caplog.text:
        assert "cannot charge" in text
        assert (SECRET in text) is not is_on


def test_explanation_of_a_stuck_transaction_is_masked(capsys):
    scene = send_secret()
    Transaction.objects.filter(gid=scene.gid).update(ended_at=None, unfinished=1)
    Branch.objects.filter(transaction_id=scene.gid).update(
        actual=None, finished_at=None, last_error=f"bad password={SECRET}"
    )
    call_command("concord", "resolve", scene.gid, "--explain")
    assert f"bad password={MASK}" in capsys.readouterr().out


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize("query", ["{}", "-{}"])
def test_filter_results_do_not_depend_on_a_masked_value(query):
    observe(Story().refused(f"bad password={SECRET}"))
    client = signed_in(viewer())

    def found(guess, **options):
        page = client.get("/transactions/", {"q": query.format(guess), **options})
        return len(page.context["rows"])

    assert found(SECRET[:6]) == found("wrong")
    assert found(SECRET[:6], sort="name") == found("wrong", sort="name")
    assert found("password") == (not query.startswith("-"))


@pytest.mark.cases(ci=0)
def test_redrive_keeps_the_real_values(root):
    scene = send_secret()
    assert MASK in root.get(scene.pages["message"]).text
    source = operations.QueueRef(store="redis", name=scene.name)
    assert operations.requeue(source, scene.message, actor="otto", reason="the login works again")
    assert [each.body for each in queue(scene.name, using="redis").peek(1)] == [PAYLOAD]


@pytest.mark.cases(ci=0)
def test_encrypted_values_are_shown_decrypted_and_masked(root, settings, database, name):
    encrypt_with(settings, "a")
    scene = send_secret()
    tasks = task_pages(database, name)
    addresses = [scene.pages["transaction"], scene.pages["message"], scene.admin_pages["branch"]]
    addresses += [tasks[0], tasks[-1]]
    for address in addresses:
        text = root.get(address).text
        assert ("login" in text, MASK in text, SECRET in text) == (True, True, False), address
        assert "__concord_encrypted__" not in text
    feed = registry.redis_store(conf.current().transactions.mailbox)
    entries = feed.call("XRANGE", stream_key(conf.current().node), "-", "+")
    messages = [json.loads(fields[1]) for _id, fields in entries]
    begun = next(each["data"] for each in messages if each["name"] == scene.gid)
    assert list(begun["branches"][0]["args"]) == ["__concord_encrypted__"]

    encrypt_with(settings, "b")
    for address in addresses:
        assert "does not list. Add that key." in root.get(address).text, address
