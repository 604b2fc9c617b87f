"""A collector that adds Concord's metrics to a `prometheus_client` registry."""

from collections.abc import Iterator

from coordination.metrics import queries
from coordination.optional_packages import PROMETHEUS

with PROMETHEUS.needed_by("The metrics collector"):
    from prometheus_client.core import Metric

    from coordination.metrics.definitions import families


class Collector:
    """A Prometheus collector that queries the coordinator's database on each scrape.

    `REGISTRY.register(Collector())` adds Concord's metrics to a project's own. Scraping one process
    is enough.
    """

    def describe(self) -> list[Metric]:
        """Return no metrics.

        Without this method, registering the collector would query the database.
        """
        return []

    def collect(self) -> Iterator[Metric]:
        """Return the current metrics.

        Raises StatementError, ConnectionLost or StoreUnavailable if the database query fails.
        """
        return families(queries.read())
