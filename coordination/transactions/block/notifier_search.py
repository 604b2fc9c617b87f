"""Searches a database's catalog, in one query, for the functions and relations that notify.

The query follows calls from `pg_notify` and NOTIFY outwards. It does not follow reads and writes,
because the transaction's locks show every relation that it has used, however indirectly.
"""

import re
from collections import defaultdict
from dataclasses import dataclass
from typing import Any

from coordination.connections.django_db import atomic_blocks
from coordination.kernel import sql_notify_detection

# A new object has a new oid. A replaced one keeps its oid, so only the statistics show it: at once
# in its own session, and in the others when that session ends, or within ten seconds.
CATALOG_VERSION = """ARRAY(
    SELECT concat_ws(' ', (SELECT objid FROM pg_depend WHERE classid = c ORDER BY 1 DESC LIMIT 1),
        pg_stat_get_tuples_updated(c) + pg_stat_get_xact_tuples_updated(c))
    FROM unnest(ARRAY['pg_proc', 'pg_trigger', 'pg_rewrite', 'pg_attrdef', 'pg_constraint',
        'pg_policy']::regclass[]::oid[]) c)"""
"""An expression whose value changes when a search may have a new result. It scans no catalog."""

_CERTAIN = 0


def _last_word(text: str) -> str:
    """Return SQL for the word at the end of `text`. A regular expression would be much slower."""
    trimmed = f"rtrim(textsend({text}), E' \\t\\r\\n\"')"
    before = f"rtrim({trimmed}, 'etaoinsrlcdump_fghbvwykxjqz0123456789')"
    return f"encode(substr({trimmed}, length({before}) + 1), 'escape')"


# `found` has the objects that may notify, each as a catalog and an oid, and the names of such
# functions. Parsed code is certain. A match in source text may be a comment, so each object has the
# nearest `suspect`: the function on whose source the finding rests, or 0. `callers` is an index of
# the words before a parenthesis, which PostgreSQL builds only if a callable function is found.
#
# pg_depend omits built-in functions, so `trees` is searched for their oids. Concord's own functions
# never notify in the caller's transaction. JIT compilation would take longer than the query.
_SEARCH = rf"""
SET LOCAL jit = off;
WITH RECURSIVE functions AS MATERIALIZED (
    SELECT oid, lower(prosrc) AS source, prosqlbody, proargdefaults FROM pg_proc
    WHERE oid >= 16384 AND NOT starts_with(proname, 'concord_')
), callers (by_name) AS (
    SELECT jsonb_object_agg(name, ids) FROM (
        SELECT {_last_word("piece")} AS name, array_agg(oid::bigint) AS ids
        FROM (SELECT oid, string_to_table(source, '(') AS piece FROM functions) pieces
        GROUP BY 1) calls
), trees (catalog, id, tree) AS (
    SELECT 'pg_proc'::regclass, oid, concat(prosqlbody, proargdefaults) FROM functions
    UNION ALL SELECT tableoid, oid, concat(ev_qual, ev_action) FROM pg_rewrite WHERE oid >= 16384
    UNION ALL SELECT tableoid, oid, adbin::text FROM pg_attrdef
    UNION ALL SELECT tableoid, oid, conbin::text FROM pg_constraint
    UNION ALL SELECT tableoid, oid, concat(polqual, polwithcheck) FROM pg_policy
    UNION ALL SELECT tableoid, oid, tgqual::text FROM pg_trigger
    UNION ALL SELECT tableoid, oid, typdefaultbin::text FROM pg_type
), found (catalog, id, suspect, name) AS (
    SELECT catalog::oid, id, 0::oid, NULL::text COLLATE "C" FROM trees
    WHERE tree LIKE ANY (ARRAY['%%{{NOTIFY%%', '%%:funcid ' || 'pg_notify'::regproc::oid || ' %%'])
    UNION SELECT 'pg_proc'::regclass, oid, oid, NULL FROM functions
    WHERE source LIKE ANY (ARRAY['%%notify%%', '%%listen%%', '%%pg_export_snapshot%%'])
        AND source ~ '\m(pg_notify|notify|listen|unlisten|pg_export_snapshot)\M'
        OR source = 'triggered_change_notification'
    UNION SELECT next.* FROM found f, LATERAL (
        SELECT classid, objid, f.suspect, NULL FROM pg_depend
        WHERE refclassid = f.catalog AND refobjid = f.id
            AND f.catalog = ANY (ARRAY['pg_proc', 'pg_operator', 'pg_type']::regclass[])
        UNION ALL SELECT 'pg_type'::regclass, contypid, f.suspect, NULL FROM pg_constraint
        WHERE f.catalog = 'pg_constraint'::regclass AND oid = f.id AND contypid <> 0
        UNION ALL SELECT 0, 0, 0, {_last_word("lower(proname)")}
        FROM pg_proc
        WHERE f.catalog = 'pg_proc'::regclass AND oid = f.id AND prorettype <> 'trigger'::regtype
        UNION ALL SELECT 'pg_proc'::regclass, caller::oid, caller::oid, NULL
        FROM jsonb_array_elements_text((SELECT by_name FROM callers) -> f.name) caller
        WHERE f.name IS NOT NULL
    ) next
), uses (catalog, id, relation, on_read) AS (
    SELECT r.tableoid, r.oid, ev_class, ev_type = '1' AND relkind = 'v'
    FROM pg_rewrite r JOIN pg_class c ON c.oid = ev_class WHERE ev_enabled <> 'D'
    UNION ALL SELECT tableoid, oid, tgrelid, false FROM pg_trigger WHERE tgenabled <> 'D'
    UNION ALL SELECT tableoid, oid, adrelid, false FROM pg_attrdef
    UNION ALL SELECT tableoid, oid, conrelid, false FROM pg_constraint WHERE conrelid <> 0
    UNION ALL SELECT tableoid, oid, polrelid, polcmd IN ('r', '*') FROM pg_policy
    UNION ALL SELECT tableoid, oid, oid, false FROM pg_class
)
SELECT
    ARRAY(SELECT json_build_array(p.oid::bigint, prosrc, lanname IN ('sql', 'plpgsql'))
        FROM pg_proc p JOIN pg_language l ON l.oid = prolang
        WHERE p.oid IN (SELECT suspect FROM found)),
    ARRAY(SELECT json_build_array(suspect::bigint, proname)
        FROM found f JOIN pg_proc p ON f.catalog = p.tableoid AND f.id = p.oid
        WHERE prorettype <> 'trigger'::regtype),
    ARRAY(SELECT json_build_array(suspect::bigint, relation::bigint, on_read)
        FROM found JOIN uses USING (catalog, id))"""  # noqa: S608

# Other languages have their own comments, and all their SQL is in strings.
_IN_OTHER_LANGUAGE = re.compile(
    r"\b(pg_)?notify\b|^triggered_change_notification$",  # the latter is the extension tcn
    re.IGNORECASE,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Notifiers:
    """The objects of a database whose use may send a notification."""

    functions: frozenset[str]
    """Their names, in the form of `sql_notify_detection.comparable_name`."""
    on_read: frozenset[int]
    """The oids of the relations that may notify whenever they are used."""
    on_write: frozenset[int]
    """The oids of the relations that may notify when they are written to."""


def search(connection: Any) -> Notifiers:
    """Search the catalog as the connection's open transaction sees it."""
    sources, functions, relations = atomic_blocks.run_unobserved(connection, _SEARCH)
    names_by_suspect: dict[int, set[str]] = defaultdict(set)
    for suspect, name in functions:
        names_by_suspect[suspect].add(sql_notify_detection.comparable_name(name))
    confirmed = _confirm(sources, names_by_suspect)
    uses = [(oid, on_read) for suspect, oid, on_read in relations if suspect in confirmed]
    return Notifiers(
        functions=frozenset(name for suspect in confirmed for name in names_by_suspect[suspect]),
        on_read=frozenset(oid for oid, on_read in uses if on_read),
        on_write=frozenset(oid for oid, _ in uses),
    )


def _confirm(
    sources: list[tuple[int, str, bool]], names_by_suspect: dict[int, set[str]]
) -> set[int]:
    """Return the suspects whose code notifies, or calls a function that does."""
    pending = [_CERTAIN]
    callers: dict[str, list[int]] = defaultdict(list)
    for suspect, source, is_sql in sources:
        if is_sql:
            notifies = sql_notify_detection.notifies(source)
            names = sql_notify_detection.called_names(source)
        else:
            notifies = _IN_OTHER_LANGUAGE.search(source) is not None
            names = set(re.findall(r"\w+", source.lower()))
        if notifies:
            pending.append(suspect)
        for name in names:
            callers[name].append(suspect)
    confirmed = set()
    while pending:
        suspect = pending.pop()
        confirmed.add(suspect)
        for name in names_by_suspect[suspect]:
            pending += callers.pop(name, [])
    return confirmed
