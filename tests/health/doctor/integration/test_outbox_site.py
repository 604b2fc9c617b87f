"""What `concord run` and `concord doctor` say to a site that uses only the Celery outbox."""

import json

import pytest

from coordination.celery_outbox.core.loss_rules import LEASE_US
from tests.support.celery_outbox.site import BROKERS, celery_site

pytestmark = pytest.mark.timeout(400)

SESSIONS = """
SELECT DISTINCT split_part(application_name, ' [', 1) FROM pg_stat_activity
WHERE datname = current_database() AND pid <> pg_backend_pid() AND backend_type = 'client backend'
"""


def doctor(site):
    """Return the finding and the text of each line, by its name or its queue."""
    process = site.start("doctor", "-m", "django", "concord", "doctor", "--json")
    process.popen.wait(100)
    log = process.log()
    lines = json.loads(log[log.index("{") :])["servers"]
    return {
        line["detail"].split("'")[1]
        if line["detail"].startswith("the queue '")
        else line["name"]: (
            line["finding"],
            line["detail"],
        )
        for line in lines
    }


def doctor_with(site, findings):
    """Return a report with these findings. On a busy machine, a check may time out."""

    def has_them(lines):
        return all(lines.get(name, [""])[0] == finding for name, finding in findings.items())

    return site.wait(lambda: has_them(lines := doctor(site)) and lines)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("broker", BROKERS)
def test_lines_follow_the_sweeper_and_the_worker(request, broker):
    with celery_site(request, broker) as site:
        site.call.kill()
        lines = doctor_with(site, {"broker evidence": "missing", "celery": "missing"})
        assert lines["celery outbox"] == ("missing", "is on, for all tasks")

        run = site.start("run", "-m", "django", "concord", "run")
        site.wait(lambda: "a loss of the broker's data would be noticed now" in run.log())
        site.broker.flush([])
        site.wait(lambda: site.sql("SELECT 1 FROM concord_celery_broker WHERE loss_us > 0"))
        site.wait(lambda: site.sql(SESSIONS) == [("concord",)])

        worker = site.worker("celery").ready()
        findings = {"celery": "present", "broker evidence": "present", "on demand": "note"}
        lines = doctor_with(site, findings)
        assert worker.hostname in lines["celery"][1]
        assert lines["on demand"][1].startswith("prepare, finish, call")
        assert not [name for name in lines if name.startswith(("worker", site.name))]

        worker.stop()
        findings = {"celery": "missing", "celery outbox": "missing", "broker evidence": "present"}
        doctor_with(site, findings)

        run.stop()
        site.sql("UPDATE concord_celery_broker SET seen_us = seen_us - %s", LEASE_US)
        lines = doctor_with(site, {"broker evidence": "missing"})
        assert "is watching" in lines["broker evidence"][1]

    assert "The Celery outbox is on" in run.log().splitlines()[0]
    assert "Celery outbox: the queue 'celery' is not covered" in run.log()
    for text in ("participants", "prepared branches", "Celery API", "ready for tasks", "Traceback"):
        assert text not in run.log()


def test_nothing_is_green_while_the_servers_cannot_be_read(request):
    with celery_site(request, "redis") as site:
        with site.broker.stopped():
            assert doctor(site)["broker evidence"][0] == "unknown"
        site.sql("ALTER TABLE concord_celery_worker RENAME TO elsewhere")
        lines = doctor(site)

    names = ("celery outbox", "broker evidence", "celery queue")
    assert [lines[name][0] for name in names] == ["unknown"] * 3
