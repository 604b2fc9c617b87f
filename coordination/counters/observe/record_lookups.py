"""The indexed state of a `CounterRecord`, for the admin and the dashboard."""

from typing import Final

from django.db.models import Case, F, Q, TextField, Value, When
from django.db.models.fields.json import KT
from django.db.models.lookups import Exact

from coordination.counters.core.types import DELETED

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
