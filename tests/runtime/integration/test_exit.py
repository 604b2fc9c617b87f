"""A process that is exiting can still use Concord, and prints nothing."""

import os
import subprocess
import sys

# Python clears the globals of the modules that are still referenced, in reverse import order.
PROGRAM = """
from gevent import monkey
monkey.patch_all()

import os, sys, time
from coordination.connections.redis.opener import RedisOpener

opener = RedisOpener.of_url(sys.argv[1])
sys.kept = list(sys.modules.values())
os.kept = opener.open(None, timeout_s=30, until=time.monotonic() + 30)
"""


def test_a_gevent_connection_may_outlive_the_modules():
    command = [sys.executable, "-c", PROGRAM, os.environ["REDIS_URL"]]

    done = subprocess.run(command, capture_output=True, text=True, check=False)

    assert (done.returncode, done.stderr) == (0, "")


LATE_THREAD = """
import asyncio, threading
import django; django.setup()
from coordination import lock

async def work():
    async with lock("test:late", using="redis"):
        print("held")

def run():
    threading.main_thread().join()
    asyncio.run(work())

asyncio.run(work())
threading.Thread(target=run).start()
"""


def test_async_lock_works_after_the_main_thread_has_returned():
    command = [sys.executable, "-c", LATE_THREAD]

    done = subprocess.run(command, capture_output=True, text=True, check=False)

    assert (done.stdout, done.stderr) == ("held\nheld\n", "")
