"""A project on SQLite replaces its implicit store, and runs the real commands."""

import os
import secrets

from tests.support.supervisor.projects import UserProject

FILL = """
import os
from coordination import counter, lock, queue

counter("stock").add(3)
queue("mail").publish("hello")
grant = lock("import", ttl=600).acquire()
os._exit(0)
"""


def test_migrate_and_doctor_report_until_the_move_is_acknowledged(tmp_path):
    project = UserProject(tmp_path)
    assert "W183" not in project.manage("migrate").stderr
    project.shell(FILL)
    stores = {"redis": {"LOCATION": os.environ["REDIS_URL"], "PREFIX": secrets.token_hex(4)}}
    project = UserProject(tmp_path, f"COORDINATION.update(STORES={stores!r}, DEFAULT='redis')")

    migrated = project.manage("migrate")
    assert migrated.returncode == 0
    assert "1 counter, 1 lock, 1 message" in migrated.stderr
    assert "left data behind" in project.manage("concord", "doctor").stdout
    move = project.manage("concord", "losses").stdout.partition("--acknowledge")[2].split()[:2]
    done = project.manage("concord", "losses", "--acknowledge", *move, "--reason", "starting over")
    assert done.returncode == 0, done.stderr
