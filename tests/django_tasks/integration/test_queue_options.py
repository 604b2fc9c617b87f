"""The options of task queues in a backend's OPTIONS."""

import queue

import pytest
from django.core.management import CommandError, call_command

from coordination.django_tasks.backend_options import worker_options
from coordination.django_tasks.framework import task_backends
from coordination.django_tasks.policy import policy_of
from coordination.queues.client.consumer_options import ConsumerOptions, Pool
from coordination.queues.core.child_limits import ChildLimits
from coordination.workers.supervisor.project import atomic_databases
from tests.support.databases import ALIASES
from tests.support.django_tasks import policy_tasks, task_bodies

LIMITED = {"POOL": "processes", "MAX_TASKS_PER_CHILD": "9"}


def entry(**options):
    return {
        "BACKEND": "coordination.django_tasks.QueueBackend",
        "QUEUES": ["bills", "letters"],
        "OPTIONS": {"USING": "database", **options},
    }


@pytest.mark.django_db(transaction=True, databases=ALIASES)
def test_options_apply_to_all_queues_or_to_one(settings):
    def options_of(name):
        declared = task_backends["default"].queue(name).declared
        return declared.max_attempts, declared.backoff_ms

    by_queue = {"bills": {"MAX_ATTEMPTS": 1}}
    settings.TASKS = {"default": entry(MAX_ATTEMPTS="3", BACKOFF=10, QUEUES=by_queue)}
    assert task_backends["default"].check() == []
    assert options_of("bills") == (1, 10_000)
    assert options_of("letters") == (3, 10_000)
    settings.TASKS = {"default": entry()}
    assert options_of("bills") == (5, 1_000)


def test_queue_overrides_the_options_of_the_worker(settings):
    by_queue = {"bills": {"TIMEOUT": None, "POOL": "processes", "ATOMIC": True}}
    settings.TASKS = {"default": entry(TIMEOUT=9, QUEUES=by_queue)}
    backend = task_backends["default"]

    assert backend.check() == []
    assert worker_options(backend, "letters") == ConsumerOptions(timeout=9)
    assert worker_options(backend, "bills") == ConsumerOptions(
        atomic="default", pool=Pool.PROCESSES
    )
    assert "default" in atomic_databases()


def test_queue_adds_to_the_limits_of_children_or_drops_them(settings):
    by_queue = {
        "bills": {"MAX_MEMORY_PER_CHILD": 200_000},
        "letters": {"POOL": "threads", "MAX_TASKS_PER_CHILD": None},
    }
    settings.TASKS = {"default": entry(**LIMITED, QUEUES=by_queue)}
    backend = task_backends["default"]

    assert backend.check() == []
    assert worker_options(backend, "bills").child_limits == ChildLimits(tasks=9, memory_kib=200_000)
    assert worker_options(backend, "letters") == ConsumerOptions()


@pytest.mark.django_db(transaction=True, databases=ALIASES)
def test_worker_refuses_a_flag_that_selects_threads_under_a_limit_of_children(settings):
    settings.TASKS = {"default": entry(**LIMITED)}
    with pytest.raises(CommandError, match="Leave out --pool threads"):
        call_command("concord", "run-tasks", "--pool=threads")


@pytest.mark.django_db(transaction=True, databases=ALIASES)
def test_policy_takes_what_the_task_omits_from_its_queue(settings):
    by_queue = {"default": {"TIMEOUT": 7, "MAX_ATTEMPTS": 3}}
    settings.TASKS = {"default": entry(QUEUES=by_queue) | {"QUEUES": []}}

    plain = policy_of(task_bodies.add)
    assert (plain.max_attempts, plain.backoff_ms, plain.timeout_ms) == (3, 1_000, 7_000)
    own = policy_of(policy_tasks.patient)
    assert (own.max_attempts, own.backoff_ms, own.timeout_ms) == (4, 10, 7_000)
    assert policy_of(policy_tasks.overrunning).timeout_ms == 200


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"MAX_ATTEMPTS": 0}, "max_attempts"),
        ({"QUEUES": ["bills"]}, "must map"),
        ({"QUEUES": {"bils": {}}}, "'bils'"),
        ({"QUEUES": {"bills": {"BACKOF": 1}}}, "BACKOFF"),
        ({"BACKOFF_MAX": 1, "QUEUES": {"bills": {"BACKOFF": 2}}}, "tasks.bills"),
        ({"QUEUES": {"bills": {"TIMEOUT": -1}}}, "['bills']: timeout"),
        ({"QUEUES": {"bills": {"POOL": "fork"}}}, "'fork'"),
        ({"QUEUES": {"bills": {"ATOMIC": "nowhere"}}}, "'nowhere'"),
        (
            {"MAX_TASKS_PER_CHILD": 9},
            "'bills' runs in threads. Set 'POOL': 'processes' in OPTIONS,",
        ),
        ({"QUEUES": {"letters": {"MAX_MEMORY_PER_CHILD": 9}}}, "'letters' runs in threads"),
        (
            {**LIMITED, "QUEUES": {"letters": {"POOL": "threads"}}},
            "'MAX_TASKS_PER_CHILD': None in OPTIONS['QUEUES']['letters']",
        ),
        ({**LIMITED, "MAX_TASKS_PER_CHILD": 0}, "number of tasks, not 0"),
        ({**LIMITED, "MAX_TASKS_PER_CHILD": True}, "not True"),
        ({**LIMITED, "MAX_MEMORY_PER_CHILD": "200MB"}, "number of KiB, not '200MB'"),
        ({"RETRY_ON": True}, "OPTIONS['RETRY_ON'] must list exception classes"),
        ({"RETRY_ON": ["smtplib.SMTP"]}, "not 'smtplib.SMTP'"),
        ({"RETRY_ON": [""]}, "not ''"),
        ({"QUEUES": {"bills": {"RETRY_ON": "nowhere.Error"}}}, "No module named 'nowhere'"),
        ({"MAX_ATTEMPTS": 2}, "TASKS['other']"),
    ],
)
def test_invalid_options_fail_the_check(settings, options, text):
    settings.TASKS = {"default": entry(**options), "other": entry()}
    (error,) = task_backends["default"].check()
    assert error.id == "concord.E070"
    assert text in error.msg


@pytest.mark.django_db(transaction=True, databases=ALIASES)
def test_retry_on_applies_to_the_backend_a_queue_or_a_task(settings):
    by_queue = {
        "bills": {"RETRY_ON": [KeyError, "OSError", "queue.Empty"]},
        "any": {"RETRY_ON": None},
    }
    settings.TASKS = {"default": entry(RETRY_ON=[], QUEUES=by_queue) | {"QUEUES": []}}

    assert policy_of(task_bodies.add).retry_on == ()
    bills = task_bodies.add.using(queue_name="bills")
    assert policy_of(bills).retry_on == (KeyError, OSError, queue.Empty)
    assert policy_of(task_bodies.add.using(queue_name="any")).retry_on == (BaseException,)
    assert ConnectionError in policy_of(policy_tasks.choosy).retry_on
