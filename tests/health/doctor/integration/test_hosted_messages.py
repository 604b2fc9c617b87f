"""The messages that an operator of a hosted or newly moved server meets."""

import pytest
from celery import Celery

from coordination.health.checks.databases import check_durable_databases
from coordination.health.doctor import broker
from coordination.health.types import Cause, HealthStatus, Problem


def test_e002_names_an_unknown_durable_database(settings):
    settings.COORDINATION = settings.COORDINATION | {"DURABLE_DATABASES": "bank_a, defualt"}

    (error,) = check_durable_databases(app_configs=None)

    assert error.id == "concord.E002"
    assert "'defualt'" in error.msg


@pytest.mark.parametrize(
    ("subject", "label"), [("database", "Store database"), ("database main", "Database main")]
)
def test_replaced_store_is_called_a_store(subject, label):
    params = {"kinds": ["replaced"]}
    loss = Problem(
        cause=Cause.DATA_LOST, subject=subject, status=HealthStatus.DEGRADED, params=params
    )
    assert str(loss.title) == f"{label} may have lost data"


def test_w139_agrees_with_what_the_broker_does_to_a_control_queue(rabbitmq_url):
    app = Celery("shop", broker=rabbitmq_url, set_as_current=False)
    app.conf.control_queue_exclusive = False  # as before Celery 5.7
    expected = []
    with app.connection_for_write() as connection:
        try:
            app.control.mailbox.get_queue("test")(connection.default_channel).declare()
        except connection.connection_errors:
            expected = ["concord.W139"]

    assert [message.id for message in broker.probe(app).messages] == expected
    app.conf.worker_enable_remote_control = False
    assert not broker.probe(app).messages
