"""Snapshots of column values, which show whether a row has changed since an instance read it."""

import copy
import json
import math
import pickle
from collections.abc import Iterable
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import cache
from typing import Any
from uuid import UUID

from django.conf import settings
from django.core.exceptions import ValidationError
from django.db import models

Snapshot = dict[str, Any]
"""A row's column values, keyed by each field's `attname`.

Model instances share these dicts, so replace a snapshot instead of changing it in place.
"""

UNKNOWN = object()
_IMMUTABLE = frozenset(
    {type(None), bool, int, float, str, bytes, Decimal, UUID, date, datetime, time, timedelta}
)
_TEXT_FIELDS = (models.CharField, models.TextField, models.FileField)
_SCALAR_FIELDS = (
    *_TEXT_FIELDS,
    models.BooleanField,
    models.DateField,
    models.DecimalField,
    models.DurationField,
    models.FloatField,
    models.IntegerField,
    models.TimeField,
    models.UUIDField,
)
_SQLITE_DIGITS = 15
"""The most digits of a decimal that SQLite preserves, because it stores decimals as floats."""


def take(values: Iterable[tuple[str, Any]]) -> Snapshot:
    """Return a snapshot of (column name, value) pairs, as a dict.

    The values are deep copies, so later in-place changes to the originals do not affect them.
    """
    snapshot = {}
    for name, value in values:
        if type(value) in _IMMUTABLE:
            snapshot[name] = value
        elif isinstance(value, memoryview):
            snapshot[name] = bytes(value)
        else:
            # A value that cannot be copied is left out, like a deferred field.
            with suppress(TypeError, RecursionError, copy.Error):
                snapshot[name] = copy.deepcopy(value)
    return snapshot


def of_instance(instance: models.Model) -> Snapshot:
    """Take a snapshot of the values that the instance holds now, without its deferred fields."""
    values = []
    for field in instance._meta.concrete_fields:
        if field.attname in instance.__dict__ and not field.generated:
            value = instance.__dict__[field.attname]
            stored = stored_value(field, value)
            values.append((field.attname, value if stored is UNKNOWN else stored))
    return take(values)


def equal(one: Any, other: Any) -> bool:
    """Return whether two values of a column are the same."""
    if isinstance(one, datetime) and isinstance(other, datetime) and one.tzinfo and other.tzinfo:
        # In the repeated hour of daylight saving, `==` is always false across time zones.
        return one.astimezone(UTC) == other.astimezone(UTC)
    if hasattr(one, "resolve_expression") or hasattr(other, "resolve_expression"):
        return False
    # An array has no truth value, and a custom `__eq__` may accept only its own class.
    with suppress(ValueError, AttributeError, TypeError):
        if one == other:
            return True
        # Without `__eq__`, compare the attributes: equal sets may have different pickles.
        equals: object = type(one).__eq__
        if equals is object.__eq__ and one.__reduce_ex__(2) == other.__reduce_ex__(2):
            return True
    try:
        return pickle.dumps(one) == pickle.dumps(other)  # NaN, or nested objects without `__eq__`
    except pickle.PicklingError, AttributeError, RecursionError, TypeError:
        return False


def is_comparable_in_sql(field: models.Field[Any, Any], vendor: str) -> bool:
    """Return whether SQL's `=` on this column is true only for identical values."""
    scalar = _scalar(field)
    if isinstance(scalar, _TEXT_FIELDS):
        # MySQL's default collations ignore case, accents and trailing spaces.
        return vendor in ("postgresql", "sqlite") and not getattr(scalar, "db_collation", None)
    return scalar is not None


def stored_value(field: models.Field[Any, Any], value: Any) -> Any:
    """Predict the value that the database will return after `value` is saved in `field`.

    Return UNKNOWN if that cannot be predicted, for example for an F() expression.
    """
    if hasattr(value, "resolve_expression"):
        return UNKNOWN
    if type(field) is models.JSONField:
        return _stored_json(field, value)
    scalar = _scalar(field)
    if scalar is None:
        return UNKNOWN
    if isinstance(scalar, models.DateTimeField) and value is not None:
        is_exact = isinstance(value, datetime) and bool(value.tzinfo) == settings.USE_TZ
        return value if is_exact else UNKNOWN
    try:
        value = scalar.get_prep_value(value)
    except TypeError, ValueError, ValidationError:
        return UNKNOWN
    return value if value is None or _is_stored_unchanged(scalar, value) else UNKNOWN


def _is_stored_unchanged(scalar: Any, value: Any) -> bool:
    if isinstance(scalar, models.DecimalField):
        _, digits, exponent = value.as_tuple()
        is_rounded = not value.is_finite() or -exponent > scalar.decimal_places
        return not is_rounded and len(digits) <= _SQLITE_DIGITS
    if isinstance(scalar, models.CharField):  # excess trailing spaces are cut off without an error
        return scalar.max_length is None or len(value) <= scalar.max_length
    if isinstance(scalar, models.DurationField):  # PostgreSQL also accepts text
        return isinstance(value, timedelta)
    if isinstance(scalar, models.TimeField):
        return value.tzinfo is None
    if isinstance(scalar, models.FloatField):  # SQLite stores NaN as NULL
        return not math.isnan(value)
    return True


def _stored_json(field: Any, value: Any) -> Any:
    try:
        text = json.dumps(value, cls=field.encoder)
    except TypeError, ValueError:
        return UNKNOWN
    # PostgreSQL gives 1e+30 back as an integer, which differs from the float.
    return UNKNOWN if "e+" in text else json.loads(text, cls=field.decoder)


@cache
def _scalar(field: Any) -> Any:
    """Return the field (or a foreign key's target) if it is a built-in scalar field, else None."""
    while isinstance(field, models.ForeignKey):
        field = field.target_field
    is_builtin = type(field).__module__.startswith("django.db.models.fields")
    return field if is_builtin and isinstance(field, _SCALAR_FIELDS) else None
