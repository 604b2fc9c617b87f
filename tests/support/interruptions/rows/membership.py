"""Hash rings. The state is the number of members."""

from coordination.membership import Membership
from tests.support.interruptions.table import Scene, rows


class Outside(Scene):
    label, subject_class = "Membership", Membership
    stores, before = ("redis", "zookeeper"), 0

    def set_up(self):
        self.subject, self.other = (Membership(self.name, using=self.using) for _ in range(2))

    def state(self):
        self.other.heartbeat()
        return len(self.other.members())

    def go_on(self):
        self.other.join("second")

    def close(self):
        for each in (self.subject, self.other):
            each.leave()
        self.subject = self.other = None


class Inside(Outside):
    before = 1

    def set_up(self):
        super().set_up()
        self.subject.join("first")


ROWS = [
    *rows(Outside, "join", "first", after=1, if_failed=0),
    *rows(Outside, "ring members"),
    *rows(Outside, "watch", id),
    *rows(Inside, "leave", after=0, if_failed=0),
]
