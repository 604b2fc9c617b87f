"""Tasks that leave something behind in their process, and return its pid."""

import atexit
import os
from pathlib import Path

from asgiref.sync import sync_to_async
from django.contrib.auth.models import Group

from coordination import lock
from coordination.django_tasks.framework import task
from tests.support.waiting import until

_leaked = []


@task
def leak(mib=0):
    _leaked.append(b"x" * mib * 2**20)
    return os.getpid()


@task
def create_group(name, lock_name):
    with lock(lock_name):
        Group.objects.create(name=name)
    return os.getpid()


@task
async def acreate_group(name, lock_name):
    return await sync_to_async(create_group.func)(name, lock_name)


@task
def exit_slowly(folder):
    """Make the process's exit wait for the file `go`, and then create the file `exited`."""
    atexit.register(Path(folder, "exited").touch)
    atexit.register(until, Path(folder, "go").exists)
    return os.getpid()
