"""System checks for the configured Paxos acceptors. `coordination.health.checks` registers them."""

from collections.abc import Iterator

from django.conf import settings as django_settings
from django.core.checks import CheckMessage, Error, Warning  # noqa: A004

from coordination import conf
from coordination.consensus.stores.backends import acceptor_of
from coordination.exceptions import CoordinationError
from coordination.kernel.settings.values import DATABASE, Settings


def check_acceptors(settings: Settings) -> Iterator[CheckMessage]:
    """Check the stores in `CONSENSUS["ACCEPTORS"]`, which vote in Paxos.

    Each must be able to act as an acceptor, and no two may share a PostgreSQL server. The settings
    parser already requires an odd number of at least three stores, and rejects RabbitMQ.
    """
    aliases_by_server: dict[tuple[str, str], str] = {}
    for alias in settings.consensus.acceptors:
        where = f"COORDINATION['CONSENSUS']['ACCEPTORS'] names {alias!r}"
        try:
            acceptor_of(alias)
        except CoordinationError as error:
            if not conf.is_silenced("concord.E040.acceptors"):
                yield Error(
                    f"{where}: {error}",
                    hint="Use Redis, ZooKeeper or PostgreSQL stores as acceptors.",
                    id="concord.E040",
                )
            continue
        store = settings.stores[alias]
        if store.backend != DATABASE or conf.is_silenced("concord.W041.acceptors"):
            continue
        server = _server_of(store.using)
        if (other := aliases_by_server.setdefault(server, alias)) != alias:
            yield Warning(
                f"{where}, which is on the same PostgreSQL server as {other!r}.",
                hint="If that server fails, the quorum loses two acceptors. Put each acceptor on "
                "its own server.",
                id="concord.W041",
            )


def _server_of(alias: str) -> tuple[str, str]:
    database = django_settings.DATABASES[alias]
    host = str(database.get("HOST") or "localhost")
    host = "localhost" if host in ("127.0.0.1", "::1") else host
    return host, str(database.get("PORT") or "5432")
