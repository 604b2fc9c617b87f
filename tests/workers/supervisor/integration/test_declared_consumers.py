"""`@consumer` in a user's project, which `concord run` and `concord consume` run."""

import os
import secrets

import pytest

from coordination import consumer
from coordination.exceptions import InvalidArgument
from coordination.queues import declared_consumers
from tests.support.process_trees import assert_all_exit
from tests.support.supervisor.projects import UserProject
from tests.support.waiting import until

CONSUMERS = """
import os, pathlib
from coordination import consumer, queue

@consumer("orders", concurrency=2, atomic=True, timeout=60)
async def accept(message):
    await queue("emails").apublish(message.body)

@consumer("emails", concurrency=3, pool="processes")
def send(message):
    pathlib.Path(message.body).touch()
"""
PUBLISH = "from coordination import queue; queue('orders').publish('sent')"


def test_concord_run_runs_each_declared_consumer(tmp_path):
    project = UserProject(tmp_path, files={"orders/consumers.py": CONSUMERS})
    project.copy_tables()
    with project.run("--concurrency=9") as supervisor:
        # SQLite has one writer.
        supervisor.wait_for("consuming 'orders' on 'database', concurrency 1, atomic on 'default'")
        supervisor.wait_for("consuming 'emails' on 'database', concurrency 3, in processes")
        assert project.shell(PUBLISH).returncode == 0
        until((tmp_path / "sent").exists)
        descendants = supervisor.descendants()
        assert supervisor.stop() == 0
    assert_all_exit(descendants)
    assert "Traceback" not in supervisor.output


def test_doctor_names_the_consumer_that_is_not_running(tmp_path):
    stores = {
        "NODE": f"n{secrets.token_hex(4)}",
        "STORES": {"redis": os.environ["REDIS_URL"]},
        "DEFAULT": "redis",
    }
    files = {"orders/consumers.py": CONSUMERS.replace("atomic=True, ", "")}
    project = UserProject(tmp_path, f"COORDINATION = {stores!r}", files)
    with project.run("--only=consume", "--concurrency=consume=1") as supervisor:
        supervisor.wait_for("concurrency 1", count=2)
        until(lambda: "The consumer of" not in doctor(project))
        assert supervisor.stop() == 0
    (tmp_path / "orders/consumers.py").write_text(CONSUMERS.replace("emails", "letters"))
    assert "The consumer of the queue letters is not running" in doctor(project)


def doctor(project):
    done = project.manage("concord", "doctor")
    return done.stdout + done.stderr


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("source", "is_skipped"),
    [("import a_missing_package", True), ("import a_missing_package" + CONSUMERS, False)],
)
def test_only_a_broken_module_that_is_meant_for_concord_stops_the_command(
    tmp_path, source, is_skipped
):
    project = UserProject(tmp_path, files={"orders/consumers.py": source})
    done = project.manage("concord", "run", "--dry-run")
    assert (done.returncode == 0) is is_skipped
    assert "a_missing_package" in done.stderr


def test_consume_without_a_handler_lists_the_declared_queues(tmp_path):
    project = UserProject(tmp_path, files={"orders/consumers.py": CONSUMERS})
    done = project.manage("concord", "consume", "email")
    assert "(declared: 'orders' on 'database', 'emails' on 'database')" in done.stderr


def test_mistakes_are_rejected_at_the_declaration(monkeypatch):
    monkeypatch.setattr(declared_consumers, "_declared", {})

    def generator(message):
        yield

    assert consumer("emails")(print) is print
    with pytest.raises(InvalidArgument, match=r"two consumers, builtins\.print and builtins\.repr"):
        consumer("emails")(repr)
    with pytest.raises(InvalidArgument, match="is a generator"):
        consumer("other")(generator)
    with pytest.raises(InvalidArgument, match="takes the name of a queue"):
        consumer(print)


def test_invalid_option_fails_the_check(tmp_path):
    files = {"orders/consumers.py": CONSUMERS.replace("timeout=60", "max_attempts=0")}
    done = UserProject(tmp_path, files=files).manage("check")
    assert done.returncode == 1
    assert "concord.E072" in done.stderr
    assert "max_attempts must be" in done.stderr
