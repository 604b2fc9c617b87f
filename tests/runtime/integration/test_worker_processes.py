"""A project's code starts clean in each kind of worker, and child processes keep its logging."""

import os
import secrets
import socket

import pytest

from tests.support.setups.launching import migrated_database
from tests.support.supervisor.projects import UserProject
from tests.support.waiting import until

PROBE = """
import contextvars, logging, os, signal, subprocess
from django.utils import timezone, translation

user = contextvars.ContextVar("user", default=None)

def note(text):
    with open("notes", "a") as notes:
        notes.write(f"{text}\\n")

def probe():
    if (pid := os.fork()) == 0:
        os.kill(os.getpid(), signal.SIGTERM)
        os._exit(0)
    forked = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    executed = subprocess.call(["sh", "-c", "kill -INT $$"])
    state = translation.get_language(), timezone.get_current_timezone_name(), user.get()
    logging.getLogger("orders").warning("%s %s %s %s %s", *state, forked, executed)
    translation.activate("de")
    timezone.activate("Asia/Tokyo")
    user.set("ann")
"""
CLEAN = "en-us America/Chicago None -15 -2"
LISTENER = """
import atexit, logging.handlers, multiprocessing, queue
records = {queue}()
logging.getLogger("orders").addHandler(logging.handlers.QueueHandler(records))
listener = logging.handlers.QueueListener(records, logging.FileHandler("notes"))
listener.start()
atexit.register(listener.stop)
"""
CONSUMER = """
import atexit, os, signal, socket, threading
from django.dispatch import receiver
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider, export
from coordination import queue
from coordination.queues.signals import child_process_started
from orders.probe import note, probe

class Exporter(export.SpanExporter):
    def export(self, spans):
        for span in spans:
            note(span.name)

provider = TracerProvider()
provider.add_span_processor(export.BatchSpanProcessor(Exporter(), schedule_delay_millis=600_000))
trace.set_tracer_provider(provider)
atexit.register(note, "exit handler")
parent = os.getpid()
shared = socket.create_connection(("127.0.0.1", int(os.environ["PEER_PORT"])))
threading.Thread(target=threading.Event().wait, name="forgotten", daemon=True).start()

@receiver(child_process_started)
def start(**kwargs):
    threading.Thread(target=lambda: threading.Event().wait(), name="restarted", daemon=True).start()

def handle(message):
    with trace.get_tracer("orders").start_as_current_span("own span"):
        probe()
    if message.body == "last":
        os.kill(parent, signal.SIGTERM)

start()
jobs = queue(os.environ["QUEUE"])
jobs.publish("first")
jobs.publish("last")
"""
RUN = "from orders.jobs import *; jobs.run(handle, concurrency=1, pool={pool!r})"
PARTICIPANTS = """
from celery import shared_task
from coordination.transactions import TCC, participant
from orders.probe import probe

@participant("step.plain", using="default")
def plain(ctx, number):
    probe()

class Hold(TCC):
    name = "step.hold"
    using = "default"
    external = False

    def reserve(self, ctx, number):
        probe()

    confirm = cancel = reserve

@shared_task
def own_task():
    probe()
"""
TRANSACTIONS = """
from coordination import distributed_transaction
from orders.participants import own_task
for _ in range(2):
    own_task.apply_async(queue={node!r})
    with distributed_transaction("order", deadline=90) as tx:
        for number, name in enumerate({steps!r}):
            tx.enlist(name, number=number)
"""


def notes(project):
    return (project.folder / "notes").read_text().splitlines()


@pytest.fixture
def consumer_project(tmp_path):
    def create(log_queue="queue.Queue"):
        options = {
            "NODE": "orders",
            "STORES": {"redis": os.environ["REDIS_URL"]},
            "DEFAULT": "redis",
        }
        files = {
            "orders/probe.py": PROBE + LISTENER.format(queue=log_queue),
            "orders/jobs.py": CONSUMER,
        }
        environment = {"PEER_PORT": str(peer.getsockname()[1]), "QUEUE": f"q{secrets.token_hex(4)}"}
        return UserProject(tmp_path, f"COORDINATION = {options!r}", files, environment)

    with socket.create_server(("127.0.0.1", 0)) as peer:
        yield create


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    "patch", ["", "import gevent.monkey; gevent.monkey.patch_all()"], ids=["threads", "gevent"]
)
def test_handlers_in_threads_start_clean(consumer_project, patch):
    project = consumer_project()
    manage = project.folder / "manage.py"
    manage.write_text(patch + manage.read_text())

    done = project.shell(RUN.format(pool="threads"))

    assert notes(project).count(CLEAN) == 2, done.stderr


@pytest.mark.cases(ci=1, oldest="all")
@pytest.mark.parametrize("log_queue", ["queue.Queue", "queue.SimpleQueue", "multiprocessing.Queue"])
def test_children_flush_and_report_what_they_lack(consumer_project, log_queue):
    project = consumer_project(log_queue)
    options = ["--handler=orders.jobs.handle", "--concurrency=1", "--pool=processes"]

    done = project.manage("concord", "consume", project.environment["QUEUE"], *options)

    for line in (CLEAN, "own span", "exit handler"):
        assert notes(project).count(line) == 2, done.stderr
    assert "of their parent: forgotten." in done.stderr
    assert f"(to ('127.0.0.1', {project.environment['PEER_PORT']}))" in done.stderr
    assert "Traceback" not in done.stderr


def test_children_of_a_program_flush_without_running_its_exit_handlers(consumer_project):
    project = consumer_project()

    done = project.shell(RUN.format(pool="processes"))

    counts = [notes(project).count(line) for line in (CLEAN, "own span", "exit handler")]
    assert counts == [2, 2, 1], done.stderr


def test_participants_and_celery_tasks_start_clean(tmp_path):
    steps = ["step.plain", "step.plain", "step.hold", "step.hold"]
    probes = 14
    node = f"n{secrets.token_hex(4)}"
    files = {
        "orders/probe.py": PROBE + LISTENER.format(queue="queue.Queue"),
        "orders/participants.py": PARTICIPANTS,
    }
    with migrated_database() as database:
        settings = {
            "DATABASES": {"default": database},
            "CELERY_BROKER_URL": os.environ["REDIS_URL"],
            "CELERY_TASK_DEFAULT_QUEUE": node,
            "COORDINATION": {"NODE": node, "PARTICIPANTS": [("step.*", node)]},
        }
        project = UserProject(tmp_path, f"globals().update({settings!r})", files)
        roles = "--only=prepare,finish,call"
        with project.run(roles, "--concurrency=1", f"--queues={node}") as supervisor:
            done = project.shell(TRANSACTIONS.format(node=node, steps=steps))
            assert done.returncode == 0, done.stderr
            until(lambda: len(notes(project)) >= probes, within_s=90)
            assert supervisor.stop() == 0

    assert set(notes(project)) == {CLEAN}
