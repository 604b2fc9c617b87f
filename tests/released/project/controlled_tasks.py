"""Scenarios for unique, stopped and prefetched tasks, progress and attempts, which 0.7.0 added.

They follow the scenarios whose `write` runs a worker, which would also run these tasks.
"""

import threading
from functools import cache

import crashes
from django.apps import apps
from django.conf import settings
from django.db import transaction
from django.db.models import F
from scenarios import LONG, Scenario, eventually, expect, manage, reserve, steps, task_worker
from security import CARD, KEY_MARK
from shop import tasks

from coordination import lock
from coordination.django_tasks import TaskCancelled, get_progress, stop
from coordination.failpoints import hit
from coordination.models import OutboxMessage, TaskKey, TaskRow


class TaskScenario(Scenario):
    """The variant is a backend."""

    TASK = tasks.reindex

    def __init__(self, variant):
        super().__init__(variant)
        self.name = f"{type(self).__name__}.{variant}"

    def task(self):
        return self.TASK.using(backend=self.variant)

    def queue(self):
        return self.task().get_backend().queue(self.TASK.queue_name)

    def enqueue(self, step="ran"):
        return self.task().enqueue(self.name, step).id

    def wait_for(self, result_id, status):
        """Return the classes of the task's errors, once it has this status."""
        eventually(lambda: self.task().get_result(result_id).status, status)
        errors = self.task().get_result(result_id).errors
        return [error.exception_class.__name__ for error in errors]


class UniqueTask(TaskScenario):
    """The current version joins the release's task, so both must compute the same digest."""

    def write(self):
        return self.enqueue("released")

    def read(self, saved):
        expect(self.enqueue("released"), saved)
        assert self.enqueue("current") != saved

    def consume(self, saved):
        eventually(lambda: steps(self.name), ["current", "released"])
        assert not TaskKey.objects.filter(pk=saved).exists()


class OpenGroup(TaskScenario):
    """Of two parts with a handler and an expiry, one was cancelled, and the other will fail."""

    def task(self):
        return tasks.resize.using(backend=self.variant)

    def write(self):
        from coordination.django_tasks import enqueue_many

        calls = [(self.name,)] * 2
        arguments = {"scenario": self.name}
        first, _ = enqueue_many(self.task(), calls, then=tasks.finish, then_kwargs=arguments)
        assert stop(first.id)

    def consume(self, saved):
        eventually(lambda: steps(self.name), ["0 succeeded, 2 failed", "reported"])


class HeldTask(TaskScenario):
    """A caller joined a unique task, and died after its commit. It left a hold and a standby."""

    def run(self):
        with transaction.atomic():
            transaction.on_commit(lambda: hit("caller.committed"))
            self.enqueue()

    def write(self):
        result_id = self.enqueue()
        in_outbox = OutboxMessage.objects.count()
        crashes.kill_at("caller.committed", self)
        expect(OutboxMessage.objects.count(), in_outbox + 1)
        holds = apps.get_model("coordination", "TaskHold").objects.filter(task_id=result_id)
        expect(holds.update(expires_ms=F("expires_ms") + LONG * 1000), 1)
        return result_id

    def consume(self, saved):
        # The worker ignores the hold, because the standby covers the caller's change.
        expect(self.wait_for(saved, "SUCCESSFUL"), [])
        assert not TaskKey.objects.filter(pk=saved).exists()

    def recover(self, saved):
        with task_worker(self.variant):
            eventually(lambda: steps(self.name), ["ran", "ran"])


class PrefetchedTask(TaskScenario):
    """A killed worker had only prefetched the task, which keeps its first attempt."""

    TASK = tasks.record_step

    def write(self):
        from coordination.django_tasks import batched_results

        result_id = self.enqueue()
        # Whether a real worker prefetches a task depends on the speed of the machine.
        (message,) = reserve(self.queue(), 1)
        receipts = {result_id: message.receipt}
        batched_results.start(receipts, is_last=False, using="default", prefetched=[result_id])
        message.extend(0.1)
        assert TaskRow.objects.get(pk=result_id).is_prefetched
        return result_id

    def consume(self, saved):
        expect(self.wait_for(saved, "SUCCESSFUL"), [])
        expect(self.task().get_result(saved).attempts, 1)


class KilledTask(TaskScenario):
    """The first attempt failed. The worker was killed in the second, which reported progress."""

    TASK = tasks.export

    def run(self, result_ids):
        def kill_when_all_hang():
            eventually(lambda: all(map(get_progress, result_ids)), True)
            hit("tasks.hanging")

        threading.Thread(target=kill_when_all_hang, daemon=True).start()
        options = (f"--backend={self.variant}", f"--concurrency={len(result_ids)}")
        manage("concord", "--skip-checks", "run-tasks", self.TASK.queue_name, *options)

    def write(self):
        row = TaskRow.objects.get(pk=kill_worker(self.variant)[self.name])
        assert KEY_MARK in str(row.progress)
        assert CARD not in str(row.progress)
        expect([attempt["number"] for attempt in row.attempts], [1])
        return {"id": row.pk, "attempts": row.attempts}

    def read(self, saved):
        tasks.UPGRADED.touch()
        progress = get_progress(saved["id"])
        expect((progress.done, progress.total, progress.note), (2, 5, CARD))

    def consume(self, saved):
        expect(self.wait_for(saved["id"], "SUCCESSFUL"), ["ValueError", "WorkerVanished"])
        first, second = TaskRow.objects.get(pk=saved["id"]).attempts
        expect([first], saved["attempts"])
        expect((second.keys(), second["number"]), (first.keys(), 2))
        expect(get_progress(saved["id"]), None)


class StoppedTask(TaskScenario):
    """The worker was killed before it saw the request to stop, so the next one must obey it."""

    TASK = tasks.export

    def write(self):
        result_id = kill_worker(self.variant)[self.name]
        assert stop(result_id)
        assert TaskRow.objects.get(pk=result_id).stop_request
        return result_id

    def consume(self, saved):
        expect(self.wait_for(saved, "FAILED")[-1], TaskCancelled.__name__)
        expect(steps(self.name), [])


class LockedTask(TaskScenario):
    """The lock of a killed attempt names its task, whose retry must wait instead of skipping."""

    TASK = tasks.export_alone

    def write(self):
        return kill_worker(self.variant)[self.name]

    def consume(self, saved):
        row = TaskRow.objects.filter(pk=saved)
        eventually(lambda: bool(row.get().free_runs or row.get().finished_at), True)
        if not settings.HAS_SAFE_DEFAULTS:  # which free a dead holder's lock
            assert lock.force_release(self.name, actor="ada", reason="its holder is dead")
        self.wait_for(saved, "SUCCESSFUL")
        expect(steps(self.name), ["ran"])


@cache
def kill_worker(backend):
    """Kill a worker while it runs a task of each scenario, and return their ids by scenario."""
    killed = KilledTask(backend)
    ids = {it.name: it.enqueue() for it in (killed, StoppedTask(backend), LockedTask(backend))}
    crashes.kill_at("tasks.hanging", killed, list(ids.values()))
    receipts = TaskRow.objects.filter(pk__in=ids.values()).values_list("receipt", flat=True)
    killed.queue().extend(list(receipts), seconds=0.1)
    return ids
