"""The demo's settings, with retention periods so short that storage levels off within minutes."""

from config.settings import *  # noqa: F403
from config.settings import COORDINATION, SILENCED_SYSTEM_CHECKS
from tests.support.system import live_objects

live_objects.start_reporting()

COORDINATION = COORDINATION | {
    "HISTORY": 60,
    "OP_ID_TTL": 60,
    "ENVELOPE_TTL": 60,
    "TRANSACTIONS": COORDINATION["TRANSACTIONS"] | {"RETENTION": 120},
}
# That check wants op ids to last a day, and transactions cannot be pruned before their op ids.
SILENCED_SYSTEM_CHECKS = [*SILENCED_SYSTEM_CHECKS, "concord.E012"]
