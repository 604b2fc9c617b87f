"""Run a participant's steps in the caller's django-tenants schema, in any process.

The schema is stored with the branch's arguments, under a key that cannot be a parameter name. A
branch without that key belongs to the public schema.
"""

import json
from collections.abc import Callable, Mapping
from typing import Any

from coordination.connections.django_db import tenants
from coordination.exceptions import InvalidArgument

KEY = "concord.tenants"


def reject_key(args: Mapping[str, Any], *, participant: str) -> None:
    """Raise InvalidArgument if `args` uses the name under which Concord stores a branch's tenant.

    Such an argument could make the participant run in another django-tenants schema.
    """
    if KEY in args:
        raise InvalidArgument(
            f"participant {participant!r}: the argument name {KEY!r} is reserved. Select the "
            "tenant with schema_context() around enlist().",
            name=participant,
        )


def with_tenant(args: Mapping[str, Any]) -> dict[str, Any]:
    """Return a copy of a branch's arguments with the current django-tenants schema added.

    A schema that is already in the arguments is replaced, or removed if no tenant is active.
    """
    own = {name: value for name, value in args.items() if name != KEY}
    return own | {KEY: schemas} if (schemas := tenants.schemas()) else own


def json_with_tenant(args_json: str) -> str:
    """Add the current django-tenants schema to a branch's JSON-encoded arguments.

    The JSON is returned unchanged if it already names a tenant, or if no tenant is active.
    """
    if not tenants.current() or KEY in (args := json.loads(args_json)):
        return args_json
    return json.dumps(with_tenant(args), sort_keys=True)


def call(step: Callable[..., Any], context: object, args: Mapping[str, Any]) -> Any:
    """Run a participant's step in the django-tenants schema saved in `args`; return its result.

    Raises InvalidArgument if this process cannot find that tenant.
    """
    if KEY not in args and not tenants.aliases():
        return step(context, **args)
    own = dict(args)
    with tenants.activated(tenants.resolve(own.pop(KEY, {}))):
        return step(context, **own)
