"""SQL for the index that leads from a name, such as a gid, to the batches that contain it.

The index is a table of hashes, so readers still compare the names. A GIN index would grow without
limit, because PostgreSQL never removes its keys. `source` says what kind of batch is meant.
"""

from typing import Final

NAMES: Final = "concord_name_record"


def name_hash(source: str, name: str) -> str:
    """Return SQL for the hash of the SQL expression `name`."""
    return f"hashtextextended('{source} ' || {name}, 0)"


def batches_named(source: str, names: str = "%s::text[]") -> str:
    """Return SQL for the array of the batches that contain one of the array `names`."""
    return f"""ARRAY(SELECT DISTINCT batch FROM unnest({names}) AS wanted(name), LATERAL (
        SELECT batch FROM {NAMES} WHERE hash = {name_hash(source, "wanted.name")} OFFSET 0) n)"""  # noqa: S608


def add_names(source: str, entries: str) -> str:
    """Return SQL that indexes the rows (name, batch) of the query `entries`."""
    return f"""INSERT INTO {NAMES} (hash, batch, size)
        SELECT {name_hash(source, "name")}, batch, count(*) FROM ({entries}) AS e(name, batch)
        GROUP BY 1, 2 ON CONFLICT DO NOTHING"""  # noqa: S608


def delete_names(source: str, entries: str) -> str:
    """Return SQL that removes the rows (name, batch) of the query `entries` from the index."""
    # A join could take quadratic time while the table's statistics are stale.
    return f"""DELETE FROM {NAMES} WHERE ctid = ANY(ARRAY(
        SELECT (SELECT ctid FROM {NAMES}
            WHERE hash = {name_hash(source, "e.name")} AND batch = e.batch)
        FROM ({entries}) AS e(name, batch)))"""  # noqa: S608
