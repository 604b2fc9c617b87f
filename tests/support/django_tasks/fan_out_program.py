"""A program for the grid of contexts that enqueues a group in its transaction."""

from dataclasses import dataclass

from coordination.django_tasks import enqueue_many
from tests.support.contexts.programs import Program
from tests.support.django_tasks.follow_up_tasks import FollowUps, part


@dataclass(frozen=True, kw_only=True)
class FanOut(Program):
    name: str

    def inside(self):
        enqueue_many(part.using(queue_name=self.name), [(), ()], then=FollowUps(self.name).finish)
