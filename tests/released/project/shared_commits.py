"""Scenarios for the commits that one of a block's own databases decides, which 0.6.0 added."""

import json
import os
import threading
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from functools import cache

import crashes
import pytest
from django.conf import settings
from django.db import IntegrityError
from django.db.models import Sum
from django.db.models.functions import Now
from monitoring import as_json
from open_transactions import progress
from scenarios import (
    LONG,
    WAIT,
    Scenario,
    eventually,
    expect,
    named_queue,
    prepared_gids,
    reserve,
    steps,
)
from shop.models import Step

from coordination import distributed_atomic
from coordination.failpoints import hit
from coordination.models import CommitCount, Transaction

TWO = ("default", "shop")
THREE = (*TWO, "archive")
UNDECIDED = "branch.commit.before"
DECIDED = "branch.commit.after"
PARTLY_APPLIED = "branch.finish.after"
FINISHED = "branch.ack.before"
#: From 0.7.0 on, each database of a block with a participant prepares, and votes after it.
UNVOTED = "branch.vote.before"
BEFORE_COORDINATOR_DECIDES = UNDECIDED if settings.SERVERS["version"] == "0.6.0" else UNVOTED


@dataclass(frozen=True)
class Block:
    aliases: tuple[str, ...]
    stops_at: str
    has_message: bool = False
    has_participant: bool = False
    """A participant makes the coordinator decide."""


BLOCKS = {
    "finished": Block(THREE, FINISHED),
    "two_undecided": Block(TWO, UNDECIDED),
    "two_decided": Block(TWO, DECIDED),
    "two_undecided_message": Block(TWO, UNDECIDED, has_message=True),
    "two_decided_message": Block(TWO, DECIDED, has_message=True),
    "three_undecided": Block(THREE, UNDECIDED),
    "three_decided": Block(THREE, DECIDED),
    "three_undecided_message": Block(THREE, UNDECIDED, has_message=True),
    "three_decided_message": Block(THREE, DECIDED, has_message=True),
    "three_partly_applied_message": Block(THREE, PARTLY_APPLIED, has_message=True),
    "participant_undecided": Block(TWO, BEFORE_COORDINATOR_DECIDES, has_participant=True),
    "participant_decided": Block(TWO, "branch.finish.before", has_participant=True),
}


def all_prepared_gids():
    return {gid for using in THREE for gid in prepared_gids(using)}


class AbandonedCommit(Scenario):
    """The variant is one of `BLOCKS`, whose caller died during the commit.

    A block finishes the abandoned commits that it meets. One process therefore writes in all the
    blocks before the first commits, and no later scenario may open a block before `recover`.
    """

    GIDS = crashes.FAILPOINTS.with_name("gids.json")

    def __init__(self, variant):
        super().__init__(variant)
        self.name = f"abandoned.{variant}"
        self.block = BLOCKS[variant]
        self.commits = self.block.stops_at not in {UNDECIDED, UNVOTED}
        self.has_written = threading.Event()
        self.may_commit = threading.Event()

    def mail(self):
        return named_queue(self.name, "postgresql")

    def run_block(self):
        with distributed_atomic(*self.block.aliases, name=self.name) as tx:
            for using in self.block.aliases:
                Step.objects.using(using).create(scenario=self.name, name="write")
            if self.block.has_message:
                self.mail().publish(self.name)
            if self.block.has_participant:
                tx.enlist("caller.quote", scenario=f"{self.name}.participant")
            self.gid = tx.gid
            self.has_written.set()
            self.may_commit.wait()

    def commit_until_paused(self):
        armed = crashes.FAILPOINTS / f"{self.block.stops_at}.arm"
        is_second_vote = self.block.stops_at == UNVOTED
        with self.during_first_vote(armed) if is_second_vote else nullcontext():
            armed.write_text(json.dumps({"action": "pause", "ms": LONG * 1000}))
        self.may_commit.set()
        eventually(armed.exists, False)

    @contextmanager
    def during_first_vote(self, armed):
        """Start the commit, and keep the participant at the failpoint while the caller arms it."""
        pipe = armed.with_suffix(".pipe")
        os.mkfifo(pipe)
        armed.hardlink_to(pipe)
        self.may_commit.set()
        with pipe.open("w") as instruction:  # This waits until the participant has claimed it.
            yield
            json.dump({"action": "pause", "ms": 0}, instruction)

    def run(self):
        scenarios = [AbandonedCommit(variant) for variant in BLOCKS]
        for scenario in scenarios:
            threading.Thread(target=scenario.run_block, daemon=True).start()
            assert scenario.has_written.wait(WAIT), scenario.name
        for scenario in scenarios:
            scenario.commit_until_paused()
        self.GIDS.write_text(json.dumps({scenario.variant: scenario.gid for scenario in scenarios}))
        hit("blocks.paused")

    def write(self):
        gid = abandon_commits()[self.variant]
        # The coordinator aborts only after the deadline.
        Transaction.objects.filter(gid=gid).update(deadline_at=Now(), next_at=Now())
        return gid

    def read(self, saved):
        is_finished = self.block.stops_at == FINISHED
        expect(saved in all_prepared_gids(), not is_finished)
        # The release's observer has imported the finished commit.
        is_stored = is_finished or self.block.has_participant
        expect(Transaction.objects.filter(gid=saved).exists(), is_stored)
        expect(progress(saved), ("committed" if self.commits else None, is_finished))
        expect(self.mail().reserve(), [])

    def recover(self, saved):
        eventually(lambda: saved in all_prepared_gids(), False)
        eventually(lambda: progress(saved), ("committed" if self.commits else "aborted", True))
        expect(Transaction.objects.get(gid=saved).name, self.name)
        for using in self.block.aliases:
            expect(steps(self.name, using), ["write"] if self.commits else [])
        expected = [self.name] if self.commits and self.block.has_message else []
        messages = reserve(self.mail(), len(expected)) + self.mail().reserve()
        expect([message.body for message in messages], expected)


@cache
def abandon_commits():
    """Kill the caller of all the blocks, and return their gids by variant."""
    crashes.kill_at("blocks.paused", AbandonedCommit("finished"))
    return json.loads(AbandonedCommit.GIDS.read_text())


class CommitCounts(Scenario):
    """A block failed before it had a record, so only its caller's count shows the failure."""

    def rows(self):
        return CommitCount.objects.filter(name="counted").order_by("id")

    def totals(self):
        """Return the distinct numbers of failures according to the buckets of each width."""
        by_width = self.rows().order_by().values_list("width_s").annotate(Sum("count"))
        return {total for _, total in by_width}

    def fail(self):
        with pytest.raises(IntegrityError), distributed_atomic(*TWO, name="counted"):
            Step.objects.create(scenario="counted", name="write")
            Step.objects.using("shop").create(scenario="counted", name="write")
            Step.objects.using("shop").create(scenario="counted", name=None)

    def run(self):
        self.fail()
        eventually(self.totals, {1})
        hit("failure.counted")

    def write(self):
        # After a block, this process would finish the commits that other scenarios abandon.
        crashes.kill_at("failure.counted", self)
        return as_json(self.rows().values())

    def read(self, saved):
        expect(as_json(self.rows().values(*saved[0])), saved)

    def recover(self, saved):
        self.fail()
        eventually(self.totals, {2})
