"""Runs one row with a fault at each of its requests, and checks the three promises."""

import threading
from contextlib import contextmanager, nullcontext
from itertools import count

from django.db import Error, close_old_connections, connections

from coordination import CoordinationError
from coordination.connections.django_db.database import StatementError
from tests.support.interruptions import limits, protocols, ways
from tests.support.interruptions.caller import Caller
from tests.support.interruptions.table import ANY
from tests.support.waiting import BEFORE_EXPIRY_S, until

#: How long a call may overrun its deadline. The fault lasts until then, and a limit that was not
#: shortened is 10 seconds or more, so a busy machine and a missing deadline stay far apart.
SLACK_S = 7
RECOVERY_S = 0.5
_TICK_S = 0.1
_OUTAGE = (CoordinationError, StatementError, Error)


def interrupt_everywhere(world, row, way):
    """Interrupt the row's call at its first request, then at its second, and so on."""
    Trial(world, row).run()  # opens the connections and loads the scripts
    if row.scene not in world.deadlines:
        world.deadlines[row.scene] = limits.find_deadlines()
    struck, links, most = 0, None, None
    for index in count():
        if links != world.network.links:
            # A call without a fault counts the requests, and reopens what the last fault closed.
            steps = Trial(world, row).rehearse(counts_commands=way.strike is ways.denied_command)
            links = world.network.links.copy()
            most = most or len(steps) + 2  # a role's pass can grow with each object in the store
        if index >= min(len(steps), most):
            break
        # On a busy machine, a short deadline can pass before the call has sent the request.
        for factor in (1, 4, 16):
            trial = Trial(world, row, way, way.deadline_s * factor)
            trial.run(steps[index], is_only_step=len(steps) == 1)
            struck += trial.was_struck
            if trial.was_struck or trial.caller.took_s < trial.deadline_s:
                break
    assert struck or way.strike is ways.denied_command, "The call sent no request."


def pipelined_aliases():
    """Return the aliases of this thread's connections on which an open cursor would fail."""
    sessions = {
        db.alias: db.connection for db in connections.all(True) if db.vendor == "postgresql"
    }
    return [
        alias
        for alias, raw in sessions.items()
        if raw and not raw.closed and raw.pgconn.pipeline_status
    ]


class Trial:
    """One call in a new scene, with at most one fault."""

    def __init__(self, world, row, way=None, deadline_s=limits.GENEROUS_S):
        self.world, self.row, self.way, self.deadline_s = world, row, way, deadline_s
        self.scene = row.scene(world, deadline_s)
        self.was_struck = self.is_late = False
        self.request = b""
        self.requests = 0

    def run(self, step=None, *, is_only_step=False):
        with self._scene(step):
            self._call(step)
            with self._recovery_limits():
                self._check(is_only_step)

    def rehearse(self, *, counts_commands):
        """Return what a fault can strike: the numbers of the requests, or the Redis commands."""
        with self._scene():
            before = self.world.redis.commands() if counts_commands else None
            self._call(None)
            steps = range(1, self.requests + 1)
            if counts_commands:
                commands = self.world.redis.commands().items()
                steps = [name for name, calls in commands if calls != before.get(name)]
            self._until(self.scene.recover, "the work is finished")
        return steps

    @contextmanager
    def _scene(self, step=None):
        try:
            self._set_up()
            yield
        except BaseException as error:
            where = f"at {step!r}: {self.request[:300]!r}" if self.way else "without a fault"
            error.add_note(f"The call ran {where}.")
            if caller := vars(self).get("caller"):
                error.add_note(f"It ended with {caller.error or caller.result!r}.")
            raise
        finally:
            self.world.heal()
            self.world.network.hang_up(only_lost=True)
            close_old_connections()
            self.scene.close()

    def _set_up(self):
        self.scene.set_up()
        if self.row.given:
            self.row.given(self.scene)
        call = self.row.bind(self.scene)
        self.caller = Caller(call, is_async=self.row.is_async, deadline_s=self.deadline_s)
        if self.row.is_cold:
            connections.close_all()
            self.world.network.hang_up()

    def _call(self, step):
        world, scene = self.world, self.scene
        if isinstance(step, str):
            self.was_struck = True
            world.redis.deny(step)
        with self._limits(), limits.no_periodic_requests(), self._watchdog():
            world.network.arm(step, self._strike)
            self.caller.run()
            self.requests = world.network.disarm()
        scene.result = self.caller.result
        self.is_in_transaction = any(each.in_atomic_block for each in connections.all(True))
        self.pipelined = pipelined_aliases()

    def _limits(self):
        if self.way is None or self.way.deadline_s == limits.GENEROUS_S:
            return nullcontext()
        deadlines = self.world.deadlines[self.row.scene]
        return limits.shortened(deadlines, self.deadline_s, only_grace=self.scene.has_own_deadline)

    def _recovery_limits(self):
        """Keep the second caller from waiting long behind a session that is soon to be ended."""
        if not self.world.network.has_lost(protocols.PostgreSQL):
            return nullcontext()
        return limits.shortened(self.world.deadlines[self.row.scene], RECOVERY_S, only_grace=False)

    def _strike(self, request):
        if self.caller.ended.is_set():
            request.deliver()
        else:
            self.was_struck, self.request = True, request.request
            self.way.strike(request, self.caller)

    @contextmanager
    def _watchdog(self):
        """End the fault if the call is late. Ticks are counted, so a stalled machine adds none."""

        def watch():
            for _ in range(round((2 * self.deadline_s + SLACK_S) / _TICK_S)):
                if self.caller.ended.wait(_TICK_S):
                    return
            self.is_late = True
            self.caller.note_stack()
            self.world.heal()
            self.world.network.hang_up(only_lost=True)

        thread = threading.Thread(target=watch)
        thread.start()
        try:
            yield
        finally:
            self.caller.ended.set()
            thread.join()

    def _check(self, is_only_step):
        caller, scene = self.caller, self.scene
        is_interrupted = isinstance(caller.error, caller.injected)
        try:
            # A lock around the call is released now, so the call must not take effect later.
            on_return = self._second(scene.state) if caller.has_left_request() else ANY
        finally:
            caller.inspected.set()
        self.world.heal()
        assert not self.is_late, f"The call did not end in time. It waited in:\n{caller.stack}"
        assert not self.is_in_transaction, "The call left atomic() open."
        assert not self.pipelined, f"The call left {self.pipelined} in pipeline mode."
        assert not (is_interrupted and self._second(scene.is_undecided)), "It can still commit."
        allowed = self._allowed_states(is_interrupted)
        if is_interrupted and on_return is not ANY:
            allowed = [each for each in allowed if each in (on_return, scene.before)]
        self._until(scene.recover, "the interrupted work is finished")
        seen = []
        self._until(lambda: seen.append(scene.state()) or seen[-1] in allowed, allowed, seen)
        if caller.got_reply_in_time and is_only_step and self.requests == 1:
            is_applied = seen[-1] == self.row.final != scene.before
            assert caller.error is None or not is_applied, "A finished call dropped its result."
        self._until(lambda: scene.go_on() or True, "a second caller can go on")

    def _allowed_states(self, is_interrupted):
        row, error = self.row, self.caller.error
        if error is None:
            result, expected = self.caller.result, row.returns
            assert expected is ANY or (
                expected(result) if callable(expected) else result == expected
            )
            return [row.final]
        is_djangos = isinstance(error, Error) and not isinstance(error, CoordinationError)
        if is_djangos and row.scene.is_orm and self.way and self._was_rejected():
            return [row.scene.before]
        is_expected = is_interrupted or isinstance(error, (CoordinationError, *row.raises))
        if self.way is None or not (
            is_expected or (row.scene.is_role and isinstance(error, _OUTAGE))
        ):
            raise error
        if row.scene.is_role:
            return [row.final]
        if is_interrupted and row.if_interrupted is not ANY:
            return [row.if_interrupted]
        if row.if_failed is not ANY:
            return [row.if_failed]
        if getattr(error, "applied", None) is False:
            return [row.scene.before]
        return [row.scene.before, *row.midway, row.final]

    def _was_rejected(self):
        is_file_locked = self.way.strike is ways.silence and self.world.store == "sqlite"
        return is_file_locked or self.way.strike in (ways.error_reply, ways.read_only)

    def _until(self, condition, what, seen=()):
        try:
            until(lambda: self._second(condition), what, within_s=BEFORE_EXPIRY_S, retry_on=_OUTAGE)
        except AssertionError as error:
            if seen:
                error.add_note(f"The store has {seen[-1]!r}.")
            raise

    def _second(self, call):
        """Run `call` in the second caller's thread, which has its own database connections."""

        def run():
            try:
                return call()
            except _OUTAGE:
                connections.close_all()
                raise

        return self.world.second.submit(run).result(2 * limits.GENEROUS_S)
