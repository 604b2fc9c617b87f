"""The sweeper's record of each broker: its losses of data, and the addresses that lead to it."""

from functools import partial
from typing import Any, Final, NamedTuple

from coordination import conf
from coordination.celery_outbox import address_reports, queue_workers
from coordination.celery_outbox.core.vanishing import BrokerEvidence
from coordination.connections.celery import addresses as celery_addresses
from coordination.connections.celery import markers as celery_markers
from coordination.connections.celery.broker import TIMEOUT_S, broker_of
from coordination.connections.celery.markers import MarkerState

UNWATCHED_US: Final = 60_000_000
"""After this long, the rows of a broker whose sweeper is silent are held."""

_OF_KEY: Final = "WHERE node = %(key)s"
_INSERT: Final = """
{insert} concord_celery_broker (node, server_id, loss_us) VALUES (%(key)s, '', 0)
{unless_present}"""
_SEE: Final = f"UPDATE concord_celery_broker SET seen_us = {{now}} {_OF_KEY} AND {{unflushed}}"
_SET_SAME: Final = f"UPDATE concord_celery_broker SET same_as = %(same_as)s {_OF_KEY}"
_SET_SERVER: Final = f"UPDATE concord_celery_broker SET server_id = %(server_id)s {_OF_KEY}"
_NOTE_LOSS: Final = f"UPDATE concord_celery_broker SET loss_us = {{now}} {_OF_KEY}"
_NOTE_START: Final = f"UPDATE concord_celery_broker SET since_us = {{now}} {_OF_KEY}"
_NOTE_EVICTIONS: Final = f"""
UPDATE concord_celery_broker SET evictions = %(evictions)s, eviction_us = {{now}} {_OF_KEY}"""
_READ: Final = f"""
SELECT server_id, loss_us, evictions, eviction_us, since_us FROM concord_celery_broker {_OF_KEY}"""
_READ_ALL: Final = (
    f"SELECT node, same_as, seen_us > {{now}} - {UNWATCHED_US} FROM concord_celery_broker"
)
_NO_ID: Final = "none"
"""The `server_id` of a marked broker that names no server. An unmarked one has an empty id."""


class BrokerAddresses(NamedTuple):
    """The addresses that a sweeper watches."""

    own: list[str]
    """With the empty address of the rows that name none."""
    others: list[str]


class _BrokerRecord(NamedTuple):
    server_id: str
    loss_us: int
    evictions: int
    eviction_us: int
    since_us: int


def addresses(app: Any) -> BrokerAddresses:
    """Return the addresses of the app's broker, and those of other sweepers' brokers."""
    address, prefix = celery_addresses.of_app(app), _key("")
    sweepers, aliases = {}, {}
    for key, same_as, is_watched in queue_workers.own_database().rows(_READ_ALL):
        if key.startswith(prefix) and is_watched:
            sweepers[key.removeprefix(prefix)] = key.removeprefix(prefix)
        elif key.startswith(prefix):
            aliases[key.removeprefix(prefix)] = same_as
    sweepers[address] = address
    watchers = {alias: to for alias, to in aliases.items() if to in sweepers} | sweepers
    return BrokerAddresses(
        own=["", *(each for each, watcher in watchers.items() if watcher == address)],
        others=[each for each, watcher in watchers.items() if watcher != address],
    )


def learn_addresses(app: Any) -> None:
    """Record the other addresses at which processes have reached the app's broker."""
    sql, own = queue_workers.own_database(), celery_addresses.of_app(app)

    def learn(address: str) -> None:
        if address != own:
            sql.change(_INSERT, key=_key(address))
            sql.change(_SET_SAME, key=_key(address), same_as=own)

    address_reports.receive(app, learn)


def check_for_loss(app: Any) -> BrokerEvidence:
    """Return what the app's broker has shown of losses, now or earlier.

    A message in a queue of its own is the evidence. A purge leaves it, and a flush or a restart
    does not. Its absence is no evidence if a policy of the broker may have removed it.
    """
    sql, key = queue_workers.own_database(), _key(celery_addresses.of_app(app))
    change = partial(sql.change, key=key)
    if not change(_SEE):
        change(_INSERT)
        change(_SEE)
    # Read first, or another sweeper's first planting could make the missing marker seem lost.
    known = _read(key)
    broker, name = broker_of(app), celery_markers.name_for(conf.current().node)
    marker = broker.read(partial(celery_markers.inspect, name=name), timeout_s=TIMEOUT_S)
    if marker is None:
        return BrokerEvidence(is_hidden=True)

    server_id = marker.server_id or _NO_ID
    last_id = known.server_id if known else ""
    has_lost = bool(last_id) and (marker.state is MarkerState.LOST or last_id != server_id)
    if has_lost:
        change(_NOTE_LOSS)
    if not marker.is_present:
        if not broker.write(partial(celery_markers.plant, name=name)):
            change(_SET_SERVER, server_id="")  # or its absence would be a loss at each check
            return BrokerEvidence(is_hidden=True, loss_us=_loss_us(key))
        if has_lost:  # a further loss before the planting has left no sign
            change(_NOTE_LOSS)
    if not last_id or marker.state is MarkerState.DROPPED:
        change(_NOTE_START)
    if not known or known.server_id != server_id:
        change(_SET_SERVER, server_id=server_id)
    if known and known.evictions != (marker.evictions or 0):
        change(_NOTE_EVICTIONS, evictions=marker.evictions or 0)

    record = _read(key) or _BrokerRecord("", 0, 0, 0, 0)
    return BrokerEvidence(
        loss_us=record.loss_us,
        eviction_us=record.eviction_us,
        is_hidden=marker.evictions is None,
        since_us=record.since_us,
    )


def _loss_us(key: str) -> int:
    record = _read(key)
    return record.loss_us if record else 0


def _key(address: str) -> str:
    return f"{conf.current().node}@{address}"


def _read(key: str) -> _BrokerRecord | None:
    rows = queue_workers.own_database().rows(_READ, key=key)
    return _BrokerRecord(*rows[0]) if rows else None
