"""A project with CELERY_OUTBOX, its own database and broker, and real processes."""

import json
import os
import signal
import subprocess
import sys
import textwrap
import threading
from collections import Counter
from contextlib import ExitStack, contextmanager, suppress
from itertools import count
from uuid import uuid4

import psutil
import psycopg
from kombu import Connection

from coordination import failpoints
from coordination.base.celery_api.backlog import count_messages
from coordination.celery_outbox.core.transitions import TRANSITIONS
from tests.released import ROOT
from tests.support.connections.own_redis import OwnRedis
from tests.support.connections.rabbitmq_node import Node
from tests.support.process_trees import for_each_existing, kill_tree, status_of
from tests.support.scratch_databases import drop_database, migrated_template
from tests.support.stack import WITHOUT_CHECKS
from tests.support.waiting import until

BROKERS = ("redis", "rabbitmq")
APP = "tests.support.celery_outbox.site_tasks"
#: Long enough for two checks of the sweeper and a worker's start, on a busy machine.
PATIENCE_S = 120
_HURRY = """
UPDATE concord_celery_message SET due_us = due_us - 10000000
WHERE queue = %s AND state IN ('saved', 'sent', 'running')"""
_RECORD_MOVES = """
CREATE TABLE move (source text, target text);
CREATE FUNCTION record_move() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER AS $$
BEGIN
    IF OLD.state IS DISTINCT FROM NEW.state THEN
        INSERT INTO move VALUES (OLD.state, NEW.state);
    END IF;
    RETURN NULL;
END $$;
CREATE TRIGGER record_move AFTER INSERT OR UPDATE OR DELETE ON concord_celery_message
FOR EACH ROW EXECUTE FUNCTION record_move()"""
LEGAL_MOVES = {
    (source, target)
    for transition in TRANSITIONS.values()
    for source in transition.sources or [None]
    for target in transition.targets or [None]
}


class SiteProcess:
    """A process and its children."""

    def __init__(self, site, name, arguments, environment, **pipes):
        self.site = site
        self.name = name
        self._is_killed = False
        with (site.folder / f"{name}.log").open("a") as log:
            self.popen = subprocess.Popen(
                [sys.executable, *arguments],
                cwd=site.folder,
                env=environment | {"SITE_PROCESS": name},
                start_new_session=True,
                text=True,
                **{"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log} | pipes,
            )

    def ready(self):
        """Wait until this worker consumes."""
        self.site.wait(lambda: self.site.noted(f"ready {self.name}") or self.popen.poll())
        assert self.site.noted(f"ready {self.name}"), self.log()
        return self

    def command(self, name, *arguments):
        """Send this worker a command until it replies. On Redis, it subscribes only later."""
        options = f"destination=[{self.hostname!r}], reply=True, timeout=5"
        self.site.wait(lambda: self.site.call(f"app.control.{name}(*{arguments!r}, {options})"))

    def log(self):
        return (self.site.folder / f"{self.name}.log").read_text()

    def children(self):
        return psutil.Process(self.popen.pid).children(recursive=True)

    def is_stopped(self):
        """Return whether SIGSTOP has reached this process or one of its children."""
        family = [psutil.Process(self.popen.pid), *self.children()]
        return any(status_of(each) == psutil.STATUS_STOPPED for each in family)

    def signal_all(self, number):
        if not self._is_killed:
            with suppress(ProcessLookupError):
                os.killpg(self.popen.pid, number)

    def stop(self):
        """Shut down warmly."""
        self.popen.terminate()
        self.popen.wait(PATIENCE_S)

    def kill(self):
        # `concord run` gives each role a process group.
        others = self.children() if self.popen.poll() is None else []
        self.signal_all(signal.SIGKILL)
        self._is_killed = True
        for_each_existing(others, psutil.Process.kill)
        self.popen.wait()
        for pipe in filter(None, (self.popen.stdin, self.popen.stdout)):
            with suppress(BrokenPipeError):
                pipe.close()


class SiteCaller(SiteProcess):
    """Runs code that may use the names of `site_tasks`."""

    def __init__(self, *args):
        super().__init__(*args, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self._mutex = threading.Lock()

    def __call__(self, code):
        """Return the value of the last line."""
        with self._mutex:
            print(json.dumps(textwrap.dedent(code).strip()), file=self.popen.stdin, flush=True)
            reply = json.loads(self.popen.stdout.readline() or '{"error": "the caller has died"}')
        if "error" in reply:
            raise ChildProcessError(reply["error"])
        return reply["value"]


class RedisBroker:
    def __init__(self, folder):
        self._server = OwnRedis(folder)
        self.url = self._server.url

    def flush(self, _queues):
        with self._server.client() as client:
            client.flushall()

    def crash(self):
        with self.stopped():
            pass

    @contextmanager
    def stopped(self):
        self._server.kill()
        try:
            yield
        finally:
            self._server.start()

    def close(self):
        self._server.kill()


class RabbitBroker:
    """A virtual host of the run's node."""

    def __init__(self, node, name):
        self._node, self._name = node, name
        node.control("add_vhost", name)
        node.control("set_permissions", "-p", name, "concord", ".*", ".*", ".*")
        self.url = f"{node.url.rpartition('/')[0]}/{name}"

    def flush(self, queues):
        """Empty the marker's queue and these, as the loss of the node's disk would."""
        with Connection(self.url) as connection:
            for queue in (f"concord.{self._name}.marker", *queues):
                connection.default_channel.queue_purge(queue)

    def set_policy(self, pattern, definition):
        arguments = "-p", self._name, "--apply-to", "queues", pattern, pattern
        self._node.control("set_policy", *arguments, json.dumps(definition))

    def set_default_queue_type(self, kind):
        self._node.control("update_vhost_metadata", self._name, "--default-queue-type", kind)

    def prefetch_counts(self, queue):
        """Return the prefetch count of each consumer of a queue."""
        listed = self._node.control("list_consumers", "-p", self._name, "--formatter", "json")
        return [row["prefetch_count"] for row in json.loads(listed) if row["queue_name"] == queue]

    def version(self):
        with Connection(self.url) as connection:
            return tuple(map(int, connection.connection.server_properties["version"].split(".")))

    def crash(self):
        kill_server(self._node.servers, "rabbitmq")

    def close(self):
        self._node.control("delete_vhost", self._name)


def kill_server(servers, name):
    """Kill each process of one of the run's servers, and wait until it has been restarted."""
    pid = servers.pid(name)
    kill_tree(pid)
    until(lambda: servers.pids().get(name, pid) != pid)
    servers.await_ready(name)


class CelerySite:
    """Its methods are thread-safe, so that scenarios on different queues can overlap."""

    has_failpoints = False
    """Whether the processes that start from now on can be armed."""

    def __init__(self, folder, name, broker, results_url):
        self.folder, self.name, self.broker = folder, name, broker
        self._processes, self._numbers = [], count()
        self._connection, self._mutex = None, threading.Lock()
        server = psycopg.conninfo.conninfo_to_dict(os.environ["DATABASE_URL"])
        database = {
            key.upper(): server.get(key, "") for key in ("host", "port", "user", "password")
        }
        self._settings = {
            "SECRET_KEY": "only-for-tests",
            "INSTALLED_APPS": ["coordination", APP],
            "DATABASES": {
                "default": {"ENGINE": "django.db.backends.postgresql", "NAME": name, **database}
            },
            "QUEUE": "celery",
            "CELERY_BROKER_URL": broker.url,
            "CELERY_RESULT_BACKEND": results_url,
            "CELERY_WORKER_ENABLE_REMOTE_CONTROL": True,
            "CELERY_WORKER_LOST_WAIT": 0.1,
        }
        (folder / "notes").touch()
        self.sql("CREATE TABLE effect (key text)")
        if self.sql("SELECT to_regclass('concord_celery_message')") != [(None,)]:
            self.sql(_RECORD_MOVES)

    # Processes

    def database(self, **changes):
        """Return the setting DATABASES, with these changes."""
        return {"default": self._settings["DATABASES"]["default"] | changes}

    def start(self, name, *arguments, kind=SiteProcess, outbox=True, path=ROOT, **settings):
        """Start Python with the project's settings. `path` is searched for modules first."""
        concord = {"NODE": self.name} | ({"CELERY_OUTBOX": outbox} if outbox else {})
        variables = {}
        if self.has_failpoints:
            concord["FAILPOINTS"] = True
            (folder := self.folder / f"{name}.failpoints").mkdir(exist_ok=True)
            variables[failpoints.ENVIRONMENT] = str(folder)
        environment = os.environ | {
            **variables,
            **WITHOUT_CHECKS,
            "DJANGO_SETTINGS_MODULE": "tests.support.celery_outbox.site_settings",
            "SITE_SETTINGS": json.dumps(self._settings | {"COORDINATION": concord} | settings),
            "PYTHONPATH": f"{path}{os.pathsep}{ROOT}",
            "C_FORCE_ROOT": "1",
        }
        environment.pop("CELERY_BROKER_URL", None)
        process = kind(self, f"{name}-{next(self._numbers)}", arguments, environment)
        self._processes.append(process)
        return process

    def caller(self, **settings):
        module = "tests.support.celery_outbox.site_caller"
        return self.start("caller", "-m", module, kind=SiteCaller, **settings)

    def sweeper(self, **settings):
        return self.start(
            "sweeper", "-m", "django", "concord", "--skip-checks", "sweep", **settings
        )

    def worker(self, queues, *options, pool="prefork", slots=1, prefetch=4, **settings):
        """Start a `celery worker`, without waiting for it."""
        hostname = f"{uuid4().hex[:8]}@site"
        worker = self.start(
            queues.partition(",")[0],
            "-m",
            "celery",
            "--app",
            APP,
            "worker",
            "--loglevel=INFO",
            f"--queues={queues}",
            f"--pool={pool}",
            f"--concurrency={slots}",
            f"--prefetch-multiplier={prefetch}",
            f"--hostname={hostname}",
            "--without-mingle",
            "--without-gossip",
            *options,
            **settings,
        )
        worker.hostname = hostname
        return worker

    def close(self):
        for process in self._processes:
            process.kill()
        self._connection.close()

    # Actions

    def send(self, task, key, queue, *, copies=None, options="", **kwargs):
        """Send a task, or `copies` of it with the same key. Return the last id."""
        call = f"{task}.apply_async([{key!r}], {kwargs!r}, queue={queue!r}, {options}).id"
        return self.call(f"[{call} for _ in range({copies or 1})][-1]")

    def open_gate(self, gate):
        (self.folder / gate).touch()

    def purge(self, queue):
        with Connection(self.broker.url) as connection:
            return connection.default_channel.queue_purge(queue)

    def hurry(self, queue):
        """End the leases of a queue's messages, as if ten seconds had passed."""
        self.sql(_HURRY, queue)

    def arm(self, name, failpoint, **instruction):
        """Arm a failpoint in the processes of that name. Return the file that shows its firing."""
        folder = self.folder / f"{name}.failpoints"
        (fired := folder / f"{failpoint}.fired").unlink(missing_ok=True)
        (draft := folder / "draft").write_text(json.dumps(instruction))
        draft.rename(folder / f"{failpoint}.arm")
        return fired

    # Observations

    def illegal_moves(self):
        """Return the changes of state that the rows have made, but the table does not allow."""
        return {*self.wait(lambda: [self.sql("SELECT DISTINCT * FROM move")])[0]} - LEGAL_MOVES

    def sql(self, text, *params):
        with self._mutex:
            if self._connection is None or self._connection.closed:
                url = os.environ["DATABASE_URL"]
                self._connection = psycopg.connect(url, dbname=self.name, autocommit=True)
            cursor = self._connection.execute(text, params or None)
            return cursor.fetchall() if cursor.description else []

    def rows(self, queue, columns="state"):
        """Count a queue's rows by these columns."""
        rows = self.sql(f"SELECT {columns} FROM concord_celery_message WHERE queue = %s", queue)
        return Counter(row if "," in columns else row[0] for row in rows)

    def settled(self, queue, columns="state"):
        """Wait until no message of the queue is on its way, and return `rows`."""
        self.wait(lambda: not self.rows(queue).keys() & {"saved", "sent", "running"}, queue)
        return self.rows(queue, columns)

    def effects(self, key):
        return self.sql("SELECT count(*) FROM effect WHERE key = %s", key)[0][0]

    def noted(self, text):
        return (self.folder / "notes").read_text().splitlines().count(text)

    def starts(self, key):
        return self.noted(f"start {key}")

    def depth(self, queue):
        with Connection(self.broker.url) as connection:
            return count_messages(connection, [queue])[queue]

    def wait(self, condition, queue=None):
        __tracebackhide__ = True
        try:
            return until(condition, within_s=PATIENCE_S, retry_on=psycopg.OperationalError)
        except AssertionError as error:
            if queue:
                error.add_note(str(self.rows(queue, "task, state, sends, starts, error")))
            raise


@contextmanager
def celery_site(request, broker):
    """Yield a site with a `call`er, whose sweeper and workers the test starts."""
    with ExitStack() as stack:
        site = create_site(request, stack, broker, prefix="site", template=migrated_template())
        site.call = site.caller()
        yield site
        assert site.illegal_moves() == set()


def create_site(request, stack, broker, *, prefix, template, site_class=CelerySite):
    """Return a site without processes, whose database and servers last as long as `stack`."""
    name, url = f"{prefix}_{uuid4().hex[:8]}", os.environ["DATABASE_URL"]
    folder = request.getfixturevalue("tmp_path_factory").mktemp(prefix)
    with psycopg.connect(url, autocommit=True) as admin:
        admin.execute(f"CREATE DATABASE {name} TEMPLATE {template}")
    stack.callback(_drop, url, name)
    if broker == "redis":
        server = RedisBroker(folder)
    else:
        node = Node(*map(request.getfixturevalue, ("servers", "rabbitmq_url")))
        server = RabbitBroker(node, name)
    stack.callback(server.close)
    results = OwnRedis(folder)
    stack.callback(results.kill)
    site = site_class(folder, name, server, results.url)
    stack.callback(site.close)
    return site


def _drop(url, name):
    # A connection from before the test would not have survived a kill of the server.
    with psycopg.connect(url, autocommit=True) as admin:
        drop_database(admin, url, name)
