"""No name can forge a line, or send an escape, in a command's output, a log or an alert."""

import logging
from datetime import UTC, datetime

from coordination.alerts.content import Alert, email_body, webhook_payload
from coordination.health.causes import Cause
from coordination.health.types import HealthStatus, Problem
from coordination.kernel.text_sanitizer import printable
from coordination.management.output import table_lines, write_report

NAME = "mail\nforged\x1b[2J\x9b\N{RIGHT-TO-LEFT OVERRIDE}\N{LINE SEPARATOR}"
ESCAPED = r"mail\nforged\x1b[2J\x9b\u202e\u2028"


def test_only_control_characters_are_escaped():
    harmless = "é 日本\N{NO-BREAK SPACE}C:\\new"
    assert printable(harmless + NAME) == printable(harmless + ESCAPED) == harmless + ESCAPED


def test_table_aligns_the_escaped_names(capsys):
    write_report({"json": False}, [("queue", "count"), (NAME, "1")], table_lines)

    assert capsys.readouterr().out == f"{'queue':{len(ESCAPED)}}  count\n{ESCAPED}  1\n"


def test_log_message_is_masked_and_then_escaped(caplog):
    logging.getLogger("coordination.celery_outbox").warning("%s\ntoken=plum", NAME)
    logging.getLogger("shop").warning("%s", NAME)

    assert caplog.messages == [rf"{ESCAPED}\ntoken=[redacted]", NAME]


def test_alert_has_the_escaped_name():
    problem = Problem(
        cause=Cause.CELERY_TASK_FAILING,
        subject=NAME,
        status=HealthStatus.DEGRADED,
        params={"calls": 3},
    )
    alert = Alert(
        id="1",
        event="opened",
        node="shop",
        incident_id=1,
        problem=problem,
        started_at=datetime.now(UTC),
        ended_at=None,
        dashboard_url=None,
    )

    for text in (alert.summary, email_body(alert), webhook_payload(alert)["data"]["title"]):
        assert ESCAPED in text
        assert "\x1b" not in text
        assert "\nforged" not in text
