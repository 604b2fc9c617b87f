"""Tasks that follow a script, for tests that run them in their own process."""

from asgiref.sync import sync_to_async

from coordination.django_tasks.framework import task

scripts = {}
"""For each name, the functions that its next runs call."""
runs = []


@task
def scripted(name):
    runs.append(name)
    if scripts.get(name):
        scripts[name].pop(0)()
    return name


@task
async def ascripted(name):
    return await sync_to_async(scripted.func)(name)
