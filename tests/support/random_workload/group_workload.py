"""Groups and failure handlers for `ported_workload`, whose disruptions also hit their workers."""

import json
import threading
from collections import Counter, defaultdict

from django.db import transaction

from coordination.django_tasks import TaskCancelled, TaskDiscarded, cancel, enqueue_many, retry
from coordination.django_tasks.tables import TaskRow
from tests.support.random_workload.models import Fact
from tests.support.random_workload.ported_tasks import PARTS, finish, part, report

OPEN_PARTS_MAX = 12


def enqueue_group(task, calls):
    """Enqueue the calls with a final step. A fact about the group commits with it."""
    name = Fact.objects.create(kind="group name").pk
    with transaction.atomic():
        results = enqueue_many(task, calls, then=finish, then_kwargs={"name": name})
        Fact.objects.create(kind="group", name=json.dumps([name, [it.id for it in results]]))
    return results


class GroupClient(threading.Thread):
    """Enqueues groups, and cancels, retries and purges their parts."""

    def __init__(self, chance):
        super().__init__(daemon=True)
        self.chance = chance
        self.ids = []
        self.stopping = threading.Event()
        self.has_finished = False

    def run(self):
        while not self.stopping.wait(0.1):
            (action,) = self.chance.choices(
                (self.enqueue, self.cancel, self.retry, self.purge), (10, 3, 4, 0.3)
            )
            action()
        self.has_finished = True

    def finish(self):
        self.stopping.set()
        self.join()
        assert self.has_finished, "the client of groups has raised an error"

    def enqueue(self):
        waiting = TaskRow.objects.filter(status="READY", call__queue=PARTS)
        if waiting.count() >= OPEN_PARTS_MAX:
            return
        calls = [self.draw_call() for _ in range(self.chance.choice((0, 1, 2, 4, 6)))]
        with transaction.atomic():
            self.ids += [result.id for result in enqueue_group(part, calls)]
            transaction.set_rollback(self.chance.random() < 0.1)

    def draw_call(self):
        return {
            "key": self.chance.randrange(40),
            "held_at": "before its effect",
            "seconds": self.chance.choice((0, 0, 0.2, 0.5)),
            "fails": self.chance.random() < 0.3,
        }

    def draw_id(self, status):
        recent = TaskRow.objects.filter(pk__in=self.ids[-15:], status=status).order_by("pk")
        return self.chance.choice(list(recent.values_list("pk", flat=True)) or ["unknown"])

    def cancel(self):
        with transaction.atomic():
            cancel(self.draw_id("READY"))
            transaction.set_rollback(self.chance.random() < 0.2)

    def retry(self):
        result_id = self.draw_id("FAILED")
        with transaction.atomic():
            if retry(result_id):
                Fact.objects.create(kind="retried", name=result_id)
                if ends_with_failure(part.get_result(result_id)):
                    Fact.objects.create(kind="retried failure", name=result_id)
            transaction.set_rollback(self.chance.random() < 0.2)

    def purge(self):
        part.get_backend().queue(PARTS).purge()


def facts(kind):
    return Counter(Fact.objects.filter(kind=kind).values_list("name", flat=True))


def ends_with_failure(result):
    return result.errors[-1].exception_class not in (TaskCancelled, TaskDiscarded)


def all_results():
    backend = part.get_backend()
    return {pk: backend.get_result(pk) for pk in TaskRow.objects.values_list("pk", flat=True)}


def broken_follow_ups():
    """Describe each final step and failure handler that was not enqueued exactly once."""
    results = all_results()
    follow_ups = defaultdict(list)
    for result in results.values():
        if not result.is_finished:
            yield f"{result.id} of {result.task.name} is left waiting"
        follow_ups[result.task.name].append(result)
    yield from _broken_final_steps(results, follow_ups[finish.name])
    yield from _broken_reports(results, follow_ups[report.name])


def summary():
    counts = Counter(result.task.name for result in all_results().values())
    return f"{dict(counts)}, {facts('retried').total()} retries"


def _broken_final_steps(results, steps):
    groups = dict(map(json.loads, facts("group")))
    retried = facts("retried")
    enqueued = Counter(step.kwargs["name"] for step in steps)
    for name in groups.keys() | enqueued.keys():
        if enqueued[name] != int(name in groups):
            yield f"group {name} has {enqueued[name]} final steps"
    for step in steps:
        ids = groups.get(step.kwargs["name"], [])
        if step.kwargs["succeeded"] + step.kwargs["failed"] != len(ids):
            yield f"{step.kwargs} does not count {len(ids)} parts"
        once = [results[id_] for id_ in ids if not retried[id_]]
        if any(not it.is_finished or it.finished_at > step.enqueued_at for it in once):
            yield f"{step.kwargs} came before the end of a part"
        statuses = Counter(it.status for it in once)
        if (
            statuses["SUCCESSFUL"] > step.kwargs["succeeded"]
            or statuses["FAILED"] > step.kwargs["failed"]
        ):
            yield f"{step.kwargs} disagrees with {statuses}"


def _broken_reports(results, reports):
    reported = Counter(result.kwargs["result_id"] for result in reports)
    failures = facts("retried failure")
    for result in results.values():
        has_handler = result.task.name not in (finish.name, report.name)
        if has_handler and result.status == "FAILED" and ends_with_failure(result):
            failures[result.id] += 1
    for id_ in failures.keys() | reported.keys():
        if failures[id_] != reported[id_]:
            errors = [error.exception_class.__name__ for error in results[id_].errors]
            yield f"{id_} has failed {failures[id_]} times, with {reported[id_]} reports: {errors}"
