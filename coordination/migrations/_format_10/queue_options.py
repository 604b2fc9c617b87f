"""Marks the queue options that the releases before 0.4 saved as chosen, which keeps their effect.

Those releases saved the defaults too, so the operator is told where one overrides a setting.
"""

import json
from typing import Any, Final

from django.core.management import CommandError

from coordination import conf, registry
from coordination.kernel.settings.values import RABBITMQ
from coordination.queues.core.declarations import DEAD_LETTER_SUFFIX, OPTION_NAMES, format_value
from coordination.queues.stores.defaults import default_fields

TASK_QUEUE_PREFIX: Final = "tasks."
BUILT_IN_ATTEMPTS: Final = 5

# Another `migrate`, or a process that has just started, may have changed the options meanwhile.
_REPLACE_FIELD: Final = """
if redis.call('HGET', KEYS[1], 'd') == ARGV[1] then redis.call('HSET', KEYS[1], 'd', ARGV[2]) end"""
_REPLACE_VALUE: Final = """
if redis.call('GET', KEYS[1]) == ARGV[1] then redis.call('SET', KEYS[1], ARGV[2]) end"""


def convert(name: str, text: str | bytes, *, store: str) -> tuple[str | None, list[str]]:
    """Return a queue's new declaration, or None if it needs none, and the notes for the operator."""
    try:
        fields = json.loads(text)
        marks = fields.setdefault("is_set", {})
        unmarked = [field for field in OPTION_NAMES if field in fields and field not in marks]
    except (AttributeError, TypeError, ValueError) as error:
        raise CommandError(
            f"Concord cannot convert the saved options of queue {name!r} in {store!r}, which are "
            f"not a JSON object: {text[:200]!r}. Correct them, and run migrate again."
        ) from error
    if not unmarked:
        return None, []
    defaults = default_fields()
    for field in unmarked:
        marks[field] = not _is_default_of_tasks(name, field, fields[field], defaults)
    notes = [
        _note(name, field, fields[field], defaults[field], store=store)
        for field in unmarked
        if marks[field] and _overrides_setting(name, field, fields, defaults)
    ]
    return json.dumps(fields), notes


def convert_redis(alias: str) -> list[str]:
    """Convert the queues of a Redis store, and those of RabbitMQ whose options it holds."""
    from coordination.queues.stores.redis.keys import SHARDS, key_of, names_key

    client = registry.redis_store(alias)
    shards = client.pipeline([("SMEMBERS", names_key(shard)) for shard in range(SHARDS)])
    keys = {name.decode(): key_of(name.decode(), "config") for names in shards for name in names}
    notes = _convert_keys(client, alias, keys, is_hash=True)
    settings = conf.current()
    for store in settings.stores.values():
        if store.backend == RABBITMQ and alias == settings.default:
            from coordination.queues.stores.rabbitmq.redis_delivery_state import key_stem

            stem = key_stem(store.alias)
            names = [name.decode() for name in client.call("SMEMBERS", f"{stem}}}:names")]
            keys = {name: f"{stem}:{name}}}:is" for name in names}
            notes += _convert_keys(client, store.alias, keys, is_hash=False)
    return notes


def _convert_keys(client: Any, store: str, keys: dict[str, str], *, is_hash: bool) -> list[str]:
    replace = client.script(_REPLACE_FIELD if is_hash else _REPLACE_VALUE)
    notes = []
    for name, key in sorted(keys.items()):
        if saved := client.call("HGET", key, "d") if is_hash else client.call("GET", key):
            converted, own_notes = convert(name, saved, store=store)
            if converted is not None:
                replace([key], [saved, converted])
                notes += own_notes
    return notes


def _is_default_of_tasks(name: str, field: str, value: Any, defaults: dict[str, Any]) -> bool:
    """Return whether a mark would make tasks that raise run again, though nobody asked for that."""
    is_attempts = name.startswith(TASK_QUEUE_PREFIX) and field == "max_attempts"
    return is_attempts and value in (BUILT_IN_ATTEMPTS, defaults[field])


def _overrides_setting(
    name: str, field: str, fields: dict[str, Any], defaults: dict[str, Any]
) -> bool:
    if name.endswith(DEAD_LETTER_SUFFIX) or field in (fields.get("consumer") or ()):
        return False
    if field == "max_attempts" and fields.get("dead_letter") is None:
        return False  # such a queue retries forever
    return bool(fields[field] != defaults.get(field, fields[field]))


def _note(name: str, field: str, saved: Any, setting: Any, *, store: str) -> str:
    option = OPTION_NAMES[field]
    return (
        f"Queue {name!r} in {store!r} keeps {option}={format_value(field, saved)}, but "
        f"COORDINATION['QUEUES'][{option.upper()!r}] is {format_value(field, setting)}. To follow "
        f"the setting, call the queue's redeclare({option}=None) once."
    )
