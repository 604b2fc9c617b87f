"""COORDINATION["ALERTS"] is validated without showing a secret."""

import pytest
from django.db import connections

from coordination.health.checks import check_alert_mail_backend, check_alerts
from coordination.kernel.settings.parser import SettingsError, parse_settings
from tests.support.alerts.mail_settings import use_mail_backend

pytestmark = pytest.mark.cases(oldest="all")

SECRET = "whsec_" + "HUSH" * 8
WEBHOOK = {"URL": "https://example.com/HUSH", "SECRET": SECRET}


def parse(alerts):
    return parse_settings({"ALERTS": alerts}).alerts


def test_values_may_come_from_the_environment():
    alerts = parse(
        {
            "webhook": WEBHOOK | {"SECRET": f"{SECRET}AA, {SECRET}\n"},
            "EMAIL": "a@example.com, On call <b@example.com>",
            "DASHBOARD_URL": "https://example.com/concord",
            "TIMEOUT": "",
        }
    )

    assert [len(key) for key in alerts.webhook.keys] == [25, 24]
    assert alerts.email.recipients == ("a@example.com", "On call <b@example.com>")
    assert alerts.dashboard_url == "https://example.com/concord/"
    assert "HUSH" not in repr(alerts)


@pytest.mark.parametrize(
    ("alerts", "named"),
    [
        ({"WEBHOK": WEBHOOK}, "WEBHOOK"),
        ({"WEBHOOK": WEBHOOK["URL"]}, "must be a dict"),
        ({"WEBHOOK": {"URL": WEBHOOK["URL"]}}, "SECRET"),
        ({"WEBHOOK": {"SECRET": SECRET}}, "URL"),
        *(
            ({"WEBHOOK": WEBHOOK | {"SECRET": secret}}, "openssl rand")
            for secret in ("", [], 7, "HUSH" * 10, "whsec_HUSH", f"{SECRET}!é", [SECRET, None])
        ),
        ({"WEBHOOK": WEBHOOK | {"URL": "http://example.com/HUSH"}}, "PLAIN_HTTP"),
        ({"WEBHOOK": WEBHOOK | {"URL": "https://me:HUSH@example.com/"}}, "no password"),
        ({"EMAIL": []}, "at least one"),
        ({"EMAIL": "ops"}, "not an e-mail address"),
        ({"EMAIL": "a@example.com b@example.com"}, "not an e-mail address"),
        ({"EMAIL": {"TO": "a@example.com", "FROM": "x\nBcc <b@example.com>"}}, "FROM"),
        *(
            ({"DASHBOARD_URL": url}, "DASHBOARD_URL")
            for url in ("example.com", "https://me:HUSH@example.com", "https://[", "http://a/?HUSH")
        ),
        ({"TIMEOUT": 0}, "TIMEOUT"),
        ({"MAX_ATTEMPTS": 0}, "MAX_ATTEMPTS"),
    ],
)
def test_invalid_value_is_named(alerts, named):
    with pytest.raises(SettingsError, match=named) as caught:
        parse(alerts)

    assert "HUSH" not in str(caught.value)


def test_checks_report_channels_that_cannot_deliver(settings, tmp_path):
    def ids(**alerts):
        settings.COORDINATION = {**settings.COORDINATION, "ALERTS": alerts}
        return [each.id for each in check_alerts(None) + check_alert_mail_backend(None)]

    assert ids(WEBHOOK=WEBHOOK) == []
    assert ids(WEBHOOK=WEBHOOK | {"CA": tmp_path / "missing.pem"}) == ["concord.E191"]
    assert ids(EMAIL="ops@example.com") == ["concord.W190"]
    use_mail_backend(settings, "console")
    assert ids(EMAIL="ops@example.com") == ["concord.W190"]
    use_mail_backend(settings, "smtp")
    assert ids(EMAIL="ops@example.com") == []


def test_check_reports_a_coordinator_that_is_not_postgresql(settings, monkeypatch):
    settings.COORDINATION = {**settings.COORDINATION, "ALERTS": {"WEBHOOK": WEBHOOK}}
    monkeypatch.setattr(type(connections["default"]), "vendor", "sqlite")

    assert [each.id for each in check_alerts(None)] == ["concord.E190"]
