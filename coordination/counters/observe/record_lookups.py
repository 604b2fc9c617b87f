"""The indexed state and the total writes of a `CounterRecord`, for the admin and the dashboard."""

from typing import Final

from django.db.models import Case, F, OuterRef, Q, Subquery, Sum, TextField, Value, When
from django.db.models.fields.json import KT
from django.db.models.lookups import Exact

from coordination.counters.core.types import DELETED
from coordination.counters.observe.records import CounterRecord

STORED_STATE: Final = Case(
    When(shard__gt=0, then=Value("shard")),
    When(disputed__gt="", then=Value("disputed")),
    When(gap=True, then=Value("unknown")),
    When(Exact(KT("last__kind"), Value(DELETED)), then=Value("deleted")),
    When(Q(value=F("minimum")) | Q(value=F("maximum")), then=Value("at_bound")),
    default=Value("normal"),
    output_field=TextField(),
)
"""The part of a counter's state that does not depend on the time.

The index `concord_counterrec_state` repeats this expression, so a change needs a migration.
"""


def total_writes() -> Subquery:
    """Return SQL for the writes to all shards of a record's counter."""
    shards = CounterRecord.objects.filter(counter=OuterRef("counter")).values("counter")
    return Subquery(shards.annotate(total=Sum("writes")).values("total"))
