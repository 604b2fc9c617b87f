"""A program that allocates the next number under a lock, and a rival that does the same.

No constraint protects the numbers, so two holders that overlap commit the same one.
"""

import asyncio
import secrets
import sys
import threading
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace

from asgiref.sync import sync_to_async
from django.db import connections
from django.db.transaction import atomic, on_commit

from coordination import (
    LockLost,
    NotOwner,
    distributed_atomic,
    election,
    lock,
    locked,
    multilock,
    semaphore,
)
from coordination.locks.client.grant import _all_grants
from coordination.locks.client.lease_renewal import lease_renewer
from coordination.runtime import clock
from tests.support.contexts.programs import Program
from tests.support.transactions.ledger import execute
from tests.support.waiting import BEFORE_EXPIRY_S, until

DATABASES = ("default", "bank_a")
STORE = "database"
LONG_TTL_S = 600
"""No renewal falls into a test, so the holder does not notice a forced release."""

# A lease that is short from the start could expire before the holder has reached its situation, and
# a renewal never shortens one. So the rival moves the expiry to the present, and removes nothing.
EXPIRE = """
UPDATE concord_lock_claim c SET until_us = concord_now_us() FROM concord_lock l
WHERE c.lock_id = l.id AND l.name = %s RETURNING c.state"""
SETTLE = "SELECT concord_lock_settle(l, concord_now_us()) FROM concord_lock l WHERE l.name = %s"

# A gate keeps a transaction in COMMIT or PREPARE until the rival opens it.
CREATE = """
CREATE TABLE ticket (name text, number int, holder text, waits boolean);
CREATE TABLE open_gate (name text);
CREATE FUNCTION wait_at_gate(gate text) RETURNS int LANGUAGE plpgsql AS $$
BEGIN
    FOR n IN 1 .. 6000 LOOP
        EXIT WHEN EXISTS (SELECT FROM open_gate WHERE name = gate);
        PERFORM pg_sleep(0.01);
    END LOOP;
    RETURN NULL;
END $$;
CREATE FUNCTION check_ticket() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM wait_at_gate(NEW.name);
    RETURN NULL;
END $$;
CREATE CONSTRAINT TRIGGER gate AFTER INSERT ON ticket INITIALLY DEFERRED
    FOR EACH ROW WHEN (NEW.waits) EXECUTE FUNCTION check_ticket()"""
DROP = "DROP TABLE ticket, open_gate; DROP FUNCTION check_ticket, wait_at_gate"
AT_GATE = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND datname = %s"


@contextmanager
def ticket_tables():
    for using in DATABASES:
        execute(using, CREATE)
    try:
        yield
    finally:
        for using in DATABASES:
            execute(using, DROP)


@dataclass(frozen=True, kw_only=True)
class Holder(Program):
    """Reads the last number and writes the next, and pauses where its situation needs the rival."""

    name: str
    kind: str
    """The kind of the resource: "lock", "semaphore" or "election"."""
    form: str
    """How the code takes the lock. With "given", its context has done so."""
    placement: str
    """Whether the lock is "outside" the transaction or "inside"."""
    situation: str
    databases: list[str]
    has_hooks: bool
    gate: str | None
    """Where the commit waits: in a deferred "trigger", or later, while it reads a "cursor"."""
    gate_database: str

    @property
    def options(self):
        return {"using": STORE, "ttl": LONG_TTL_S}

    def outside(self, proceed):
        def work():
            result = proceed()
            if self.situation == "after" and self.notes("reached the commit"):
                self._pause()  # unless a hook has done so, and the rival has finished
            return result

        try:
            return self._hold(work) if self.placement == "outside" else work()
        finally:
            if connections["default"].in_atomic_block:  # a TestCase, which will remove the rows
                self.note("tickets", self.tickets())

    async def aoutside(self, proceed):
        return await (self._ahold(proceed) if self.placement == "outside" else proceed())

    def inside(self):
        if self.placement == "inside":
            self._hold(self._allocate)
        else:
            self._allocate()
        self.note("reached the commit")

    async def ainside(self):
        if self.placement == "inside":
            await self._ahold(sync_to_async(self._allocate))
        else:
            await sync_to_async(self._allocate)()
        self.note("reached the commit")

    def undo(self):
        execute("default", "DELETE FROM ticket WHERE name = %s AND holder = 'holder'", self.name)

    def tickets(self):
        """Return the `[holder, number]` rows of each database."""
        sql = "SELECT holder, number FROM ticket WHERE name = %s ORDER BY number, holder"
        return [list(map(list, execute(using, sql, self.name))) for using in self.databases]

    def next_number(self):
        sql = "SELECT coalesce(max(number), 0) + 1 FROM ticket WHERE name = %s"
        return execute(self.databases[-1], sql, self.name)[0][0]

    def write(self, number, *, holder, waits=False):
        for using in self.databases:
            values = (self.name, number, holder, waits and using == self.gate_database)
            execute(using, "INSERT INTO ticket VALUES (%s, %s, %s, %s)", *values)

    def _allocate(self):
        number = self.next_number()
        self.note("attempt")
        if self.situation in ("before", "lapsed"):
            self._pause()
        self.write(number, holder="holder", waits=self.gate == "trigger")
        if self.gate == "cursor":  # PostgreSQL cannot prepare this, so its database decides
            declare = f"DECLARE gate_{secrets.token_hex(6)} CURSOR WITH HOLD"
            execute(self.gate_database, f"{declare} FOR SELECT wait_at_gate(%s)", self.name)
        if self.has_hooks:
            on_commit(self._hook)

    def _hook(self):
        self.note("hook")
        if self.situation == "after":
            self._pause()

    def _pause(self):
        self.note("paused")
        self.wait_for("go on")

    def _lock(self):
        options = self.options | {"wait": BEFORE_EXPIRY_S}
        if self.form == "multilock":
            return multilock(self.name, f"{self.name}:second", **options)
        if self.form == "semaphore":
            return semaphore(self.name, permits=1, **options)
        return lock(self.name, **options)

    def _hold(self, work):
        def watched():
            self._watch_grant()
            return work()

        if self.form == "given":
            return watched()
        if self.form == "locked":
            return locked(self.name, **self.options)(watched)()
        if self.form == "acquired":
            grant = self._lock().acquire()
            try:
                return watched()
            finally:
                with _reporting_the_loss():
                    grant.release()
        if self.form == "twice":
            with self._lock():
                pass
        with self._lock():
            return watched()

    async def _ahold(self, work):
        async def watched():
            self._watch_grant()
            return await work()

        if self.form == "locked":
            return await locked(self.name, **self.options)(watched)()
        if self.form == "siblings":
            return await self._ahold_after_sibling(watched)
        if self.form == "acquired":
            grant = await self._lock().aacquire()
            try:
                return await watched()
            finally:
                with _reporting_the_loss():
                    await grant.arelease()
        if self.form == "twice":
            async with self._lock():
                pass
        async with self._lock():
            return await watched()

    async def _ahold_after_sibling(self, work):
        """Ask for the lock while another task of the same transaction is holding it."""
        is_held = asyncio.Event()

        async def first():
            async with self._lock():
                is_held.set()
                await sync_to_async(self.next_number)()
                self.note("sibling left")

        async def second():
            await is_held.wait()
            async with self._lock():
                assert self.notes("sibling left"), "two tasks are inside the lock"
                await work()

        await asyncio.gather(first(), second())

    def _watch_grant(self):
        """Start a thread in the lock's process, which need not be that of the transaction."""
        action = {"during": self._notice_loss, "lapsed": self._let_lapse}.get(self.situation)
        if action is not None and not self.notes("go on"):
            (grant,) = (each for each in _all_grants() if each.name == self.name)
            threading.Thread(target=action, args=[grant], daemon=True).start()

    def _notice_loss(self, grant):
        self.wait_for("forced", "go on")
        with suppress(LockLost):
            grant.renew()
        self.note("noticed")

    def _let_lapse(self, grant):
        self.wait_for("paused", "go on")
        lease_renewer.stop_renewing(grant)
        used_up = replace(grant._lease, now_us=grant._lease.until_us)
        grant.update_lease(used_up, sent_at=clock.monotonic())
        assert grant.lost
        self.note("lapsed")


@contextmanager
def _reporting_the_loss():
    """Give a `release()` in a `finally` clause the errors of a `with` statement's end."""
    has_failed = sys.exception() is not None
    try:
        yield
    except NotOwner as error:
        if not has_failed:
            raise LockLost(str(error)) from error


class Rival:
    """Takes the holder's lock as early as the situation allows, and allocates a number."""

    def __init__(self, holder):
        self.holder = holder
        self.has_allocated = False

    def run(self, has_ended):
        holder = self.holder
        try:
            self._interfere(has_ended)
        finally:
            execute(holder.gate_database, "INSERT INTO open_gate VALUES (%s)", holder.name)
            holder.note("go on")
        if holder.situation == "lapsed":
            until(has_ended.is_set)
        until(self._allocate_once, "the rival gets the lock", within_s=BEFORE_EXPIRY_S)

    def _interfere(self, has_ended):
        holder = self.holder
        until(lambda: self._is_holder_waiting() or has_ended.is_set())
        if has_ended.is_set():
            return
        holder.note("met")
        if holder.situation == "lapsed":
            holder.wait_for("lapsed")  # a holder stops trusting its lease before the store does
            assert execute("default", EXPIRE, holder.name) == [("held",)]
            execute("default", SETTLE, holder.name)
            return
        if holder.situation in ("before", "during", "after"):
            who = {"actor": "ada", "reason": "it seems stuck"}
            lock.force_release(holder.name, using=STORE, kind=holder.kind, **who)
            holder.note("forced")
        if holder.situation == "during":
            holder.wait_for("noticed")
        self._allocate_once()

    def _is_holder_waiting(self):
        holder = self.holder
        if holder.gate is None:
            return holder.notes("paused")
        database = connections[holder.gate_database].settings_dict["NAME"]
        return holder.notes("attempt") and execute("default", AT_GATE, database)

    def _allocate_once(self):
        """Allocate a number, unless that is done or the lock is busy. Return whether it is done."""
        holder = self.holder
        if not self.has_allocated and (grant := self._lock().acquire(wait=0)) is not None:
            is_shared = len(holder.databases) > 1
            with distributed_atomic(*holder.databases) if is_shared else atomic():
                holder.write(holder.next_number(), holder="rival")
            grant.release()
            self.has_allocated = True
        return self.has_allocated

    def _lock(self):
        if self.holder.kind == "semaphore":
            return semaphore(self.holder.name, permits=1, using=STORE)
        create = election if self.holder.kind == "election" else lock
        return create(self.holder.name, using=STORE)


@dataclass(frozen=True, kw_only=True)
class BriefHolder(Program):
    """Takes a lock around a query, and waits for nothing."""

    name: str
    placement: str

    def outside(self, proceed):
        if self.placement != "outside":
            return proceed()
        with lock(self.name, using=STORE):
            return proceed()

    async def aoutside(self, proceed):
        if self.placement != "outside":
            return await proceed()
        async with lock(self.name, using=STORE):
            return await proceed()

    def inside(self):
        if self.placement == "inside":
            with lock(self.name, using=STORE):
                pass
        execute("default", "SELECT pg_current_xact_id()")

    async def ainside(self):
        if self.placement == "inside":
            async with lock(self.name, using=STORE):
                pass
        await sync_to_async(execute)("default", "SELECT pg_current_xact_id()")
