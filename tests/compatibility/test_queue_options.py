"""A deploy changes the options of a queue that a release before 0.4.0 has declared."""

import os
import secrets
import subprocess

import pytest

from tests.released import extract, is_in_history
from tests.support.adoption.matrix import RELEASED_PYTHON
from tests.support.connections.own_redis import own_redis
from tests.support.environment import lacks
from tests.support.supervisor.projects import UserProject
from tests.support.waiting import until

__all__ = ["own_redis"]

pytestmark = pytest.mark.slow

CONSUMERS = """
import pathlib
from coordination import consumer

@consumer({name!r}, max_attempts=2, backoff=5)
def handle(message):
    pathlib.Path(f"{{message.body}}-{{message.queue.declared.max_attempts}}").touch()
"""
PUBLISH = """
import django
django.setup()
from coordination import queue
queue({name!r}, max_attempts={attempts}).publish({body!r})
"""


@pytest.mark.sample(1)
@pytest.mark.parametrize("version", ["0.1.0", "0.2.0", "0.3.0"])
def test_options_in_code_override_those_that_a_release_saved(
    tmp_path, tmp_path_factory, own_redis, version
):
    if not is_in_history(version):
        pytest.skip(lacks("the upgrade needs git's history"))
    name = f"q{secrets.token_hex(6)}"
    own_redis.enable_aof()
    stores = {"redis": {"BACKEND": "redis", "LOCATION": own_redis.url}}
    settings = {"NODE": name, "STORES": stores, "DEFAULT": "redis"}
    files = {"orders/consumers.py": CONSUMERS.format(name=name)}
    project = UserProject(tmp_path, f"COORDINATION = {settings!r}", files)
    release = extract(version, tmp_path_factory.mktemp("release"), "coordination")

    def publish_with_release(body):
        environment = {"PYTHONPATH": str(release), "DJANGO_SETTINGS_MODULE": "orders.settings"}
        command = [RELEASED_PYTHON, "-c", PUBLISH.format(name=name, attempts=7, body=body)]
        subprocess.run(command, cwd=tmp_path, env=os.environ | environment, check=True)

    publish_with_release("before")
    assert project.shell(PUBLISH.format(name=name, attempts=2, body="new")).returncode == 0
    with project.run("--only=consume") as supervisor:
        until((tmp_path / "new-2").exists, within_s=90)
        until((tmp_path / "before-2").exists)
        assert supervisor.stop() == 0

    (tmp_path / "orders/consumers.py").write_text("")
    with (tmp_path / "orders/settings.py").open("a") as file:
        file.write("\nCOORDINATION['QUEUES'] = {'VISIBILITY': 60}")
    report = project.manage("concord", "doctor").stdout
    assert f"concord.W280: Queue {name!r} on 'redis' has visibility=30" in report
