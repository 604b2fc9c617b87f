"""Write-once registers. The state is the decided value."""

from itertools import count

from coordination import OutcomeUnknown, RegisterForgotten, StoreUnavailable, consensus
from tests.support.interruptions.table import Scene, rows

_periods = count(1)


class Register(Scene):
    label, subject_class = "WriteOnce", consensus.WriteOnce
    stores, before = ("postgresql", "zookeeper", "paxos"), None

    def set_up(self):
        self.period = next(_periods)
        self.subject = self.register()

    def register(self):
        return consensus.register(self.name, period=self.period, using=self.using)

    def state(self):
        try:
            return self.register().read()
        except RegisterForgotten:
            return "forgotten"

    def go_on(self):
        if self.state() != "forgotten":
            self.register().decide("second")

    def forget_before(self):
        consensus.forget_before(self.period + 1, using=self.using)


class Group(Register):
    """A group returns its failures. These methods raise them, so that they are checked."""

    label = "RegisterGroup"

    def set_up(self):
        super().set_up()
        self.group = consensus.register_group(period=self.period, using=self.using)

    def propose(self):
        return _checked(self.group.propose(self.name, "a"))

    def write_many(self):
        return _checked(self.group.write_many({self.name: "a"})[self.name])

    def read_many(self):
        return _checked(self.group.read_many([self.name])[self.name])

    def peek_many(self):
        return _checked(self.group.peek_many([self.name])[self.name])


def _checked(result):
    if isinstance(result, consensus.Unknown):
        raise (OutcomeUnknown if result.offered else StoreUnavailable)(result.reason)
    return result


ROWS = [
    *rows(Register, "decide", "a", after="a", returns="a"),
    *rows(Register, "read", returns=None),
    *rows(Register, "forget_before", after="forgotten", covers="forget_before"),
    *rows(Group, "propose write_many", after="a", returns=consensus.Chosen("a")),
    *rows(Group, "read_many peek_many", returns=consensus.Unchosen()),
]
