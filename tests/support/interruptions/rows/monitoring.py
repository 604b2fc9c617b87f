"""Metrics and test alerts, which change nothing."""

from coordination.alerts.delivery import send_test
from coordination.connections.django_db.database import StatementError
from coordination.metrics.collector import Collector
from tests.support.interruptions.table import Scene, rows


class Monitoring(Scene):
    label, stores, before = "Collector", ("postgresql",), None

    def set_up(self):
        pass

    def state(self):
        return None

    def collect(self):
        return list(Collector().collect())

    def send_test(self):
        return send_test()

    go_on = collect


ROWS = [
    *rows(Monitoring, "collect", returns=bool, raises=(StatementError,)),
    *rows(Monitoring, "send_test", covers="send_test"),
]
