"""A lock that stays busy, and a deadlock that none of its processes can see."""

import subprocess
import sys
from contextlib import ExitStack, suppress

from django.db import connections

from coordination import election, lock
from coordination.exceptions import LockTimeout
from tests.support.drills.watching import WAIT_S, alarm, ends, in_thread, repeated

NEST = """
import sys, django
from django.conf import settings
stores = {alias: settings.COORDINATION["STORES"][alias] for alias in sys.argv[1:]}
settings.COORDINATION |= {"STORES": stores, "DEFAULT": sys.argv[1]}
django.setup()
from coordination import lock
with lock("ring", using=sys.argv[1]):
    print(flush=True)
    input()
    with lock("ring", using=sys.argv[2], wait=600):
        pass
"""
AGE_HOLDS = """
UPDATE concord_lock_record
SET holders = jsonb_set(holders, '{0,since}', to_jsonb(now() - interval '61 min'))
WHERE name = 'report' AND holding > 0"""


def held_for_an_hour():
    """The holds are made an hour old. No waiter times out, and the election raises no alarm."""

    def age_holds(_number):
        with connections["default"].cursor() as cursor:
            cursor.execute(AGE_HOLDS)

    def wait_for(claim):
        with claim:
            pass

    with ExitStack() as waiters, election("report"), lock("report"):
        waiters.enter_context(in_thread(lambda: wait_for(lock("report", wait=None))))
        waiters.enter_context(in_thread(lambda: wait_for(election("report"))))
        with repeated(age_holds):
            says = ["1 caller is waiting", "over an hour"]
            alarm("lock_stuck", "database lock report", says=says)
    ends("lock_stuck", "database lock report")


def stuck(using="database"):
    def time_out(_number):
        with suppress(LockTimeout), lock("ledger", using=using, wait=1):
            pass

    key = f"{using} lock ledger"
    with lock("ledger", using=using), repeated(time_out, 2):
        alarm("lock_stuck", key, says=["The lock ledger is stuck", "have timed out"])
    ends("lock_stuck", key)


def stuck_in_another_database():
    stuck("archive")


def _deadlock(stores, advice):
    """Each process knows two of three stores, so its own detector misses a part of the cycle."""
    with ExitStack() as stack:
        holders = []
        for held, wanted in zip(stores, (*stores[1:], stores[0]), strict=True):
            command = [sys.executable, "-c", NEST, held, wanted]
            holder = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            holders.append(stack.enter_context(holder))
            stack.callback(holder.kill)
        for holder in holders:
            holder.stdout.readline()
        for holder in holders:
            holder.stdin.write(b"\n")
            holder.stdin.flush()
        alarm("deadlock", says=["3 locks are deadlocked", advice])
        holders[0].kill()
        ends("deadlock")
        for survivor in holders[1:]:
            survivor.wait(WAIT_S)


def deadlock():
    _deadlock(("database", "east", "west"), "Force the release of one of the locks")
    _deadlock(("database", "east", "archive"), "Stop one of the holders")
