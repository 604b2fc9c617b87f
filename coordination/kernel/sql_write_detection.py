"""Detects from its keywords whether an SQL statement writes, locks or reads."""

import re

from coordination.kernel import sql_lexer

_QUOTED_NAME = re.compile(r'"[\w$]*"')
_FIRST_KEYWORD = re.compile(r"[\s(]*([a-z]+)", re.IGNORECASE)
_EMBEDDED_WRITE = re.compile(
    r"""
    (?<![.\w$])
    (?: UPDATE | INTO (?!\s*@) | DELETE\s+FROM | (?<!SHOW\s)CREATE | FOR\s+(?:KEY\s+)?SHARE )
    (?![\w$])
    """,
    re.IGNORECASE | re.VERBOSE,
)
_COMMON_WRITES = frozenset({"insert", "update", "delete"})
_LOCKING = _COMMON_WRITES | {"merge", "lock"}
_WITHOUT_SNAPSHOT = frozenset(
    {"set", "reset", "show", "lock", "savepoint", "release", "rollback", "listen", "notify"}
)
_SETS_TRANSACTION = re.compile(r"\bSET\s+(?:LOCAL\s+|SESSION\s+)?TRANSACTION", re.IGNORECASE)
READS = frozenset(
    {"select", "with", "values", "table", "show", "explain", "pragma"}
    | {"declare", "fetch", "move", "close", "set", "reset"}
    | {"begin", "start", "savepoint", "release", "rollback", "commit"}
)
"""The keywords that begin a read-only SQL statement.

Such a statement still counts as a write if it embeds one or locks rows, as `WITH ... UPDATE` and
`SELECT ... FOR UPDATE` do.
"""
_HARMLESS = READS | {"lock", "listen", "unlisten", "analyze", "describe", "prepare", "deallocate"}
_HARMLESS |= {"end", "abort"}
_NAMING_A_TABLE = _COMMON_WRITES | {"merge", "replace"}
_CHANGING_ROWS = _NAMING_A_TABLE | {"with", "copy"}
_TRANSACTIONAL = _CHANGING_ROWS | _HARMLESS | {"truncate", "execute", "refresh"}
"""The statements that PostgreSQL can always run inside a transaction."""
_TRANSACTION_CONTROL = frozenset({"begin", "start", "commit", "end", "rollback", "abort"})
_DJANGO_WRITE = re.compile(r'(?:INSERT INTO|UPDATE|DELETE FROM) "(?P<table>\w+)" ')
_UPDATE_WITHOUT_TABLE = re.compile(r"\b(?:FOR|KEY|DO|THEN)\s+UPDATE\b", re.IGNORECASE)
_CHANGE = re.compile(
    r"""
    (?<![.\w$"])
    (?: INTO (?!\s*@) | UPDATE (?:\s+OR\s+\w+)? | DELETE\s+FROM | (?<!SHOW\s)CREATE ) (?![\w$])
    \s* (?:ONLY\s+)? (?: "?[\w$]+"? \s*\.\s* )* "? (?P<table> [\w$]* )
    """,
    re.IGNORECASE | re.VERBOSE,
)
_COPY_OUT = re.compile(r"\bTO\s+STDOUT\b", re.IGNORECASE)


def writes(text: str, vendor: str = sql_lexer.POSTGRESQL) -> bool:
    """Return whether the SQL changes or locks rows. Writes inside called functions are not seen.

    A statement with an unknown first keyword counts as a write.
    """
    if is_plain_write(text):
        return True  # skip scanning a statement that may be long
    bare = _QUOTED_NAME.sub(" ", sql_lexer.split(text, vendor).code)
    keywords = (_first_keyword(statement) for statement in bare.split(";"))
    return _EMBEDDED_WRITE.search(bare) is not None or any(
        keyword and keyword not in READS for keyword in keywords
    )


def is_plain_write(text: str) -> bool:
    """Return whether the SQL begins with INSERT, UPDATE or DELETE."""
    return _first_keyword(text) in _COMMON_WRITES


def changed_tables(text: str, vendor: str = sql_lexer.POSTGRESQL) -> set[str]:
    """Return the tables that the SQL changes, in lower case. A row lock is no change.

    A change without a known table, as by DDL or CALL, adds a name that is not a table's. Writes
    inside called functions are not seen.
    """
    tables: set[str] = set()
    for statement in sql_lexer.split(text, vendor).code.split(";"):
        changes = _CHANGE.finditer(_UPDATE_WITHOUT_TABLE.sub(" ", statement))
        named = {change["table"].lower() for change in changes}
        tables |= named
        keyword = _first_keyword(statement)
        if keyword == "copy":
            is_complete = _COPY_OUT.search(statement) is not None
        elif keyword in _NAMING_A_TABLE:
            is_complete = bool(named)
        else:
            is_complete = not keyword or keyword in _HARMLESS
        if not is_complete:
            tables.add("")
    return tables


def changed_tables_quickly(text: str, vendor: str) -> set[str]:
    """Like `changed_tables`, without a scan of Django's own statements, which may be long."""
    if ";" not in text:
        if text.startswith("SELECT") and "into" not in text.lower():
            return set()
        if (change := _DJANGO_WRITE.match(text)) is not None:
            return {change["table"].lower()}
    return changed_tables(text, vendor)


def fits_in_transaction(text: str, vendor: str) -> bool:
    """Return whether each statement is known to do inside a transaction what it does outside."""
    if ";" not in text and _first_keyword(text) in _COMMON_WRITES:
        return True
    known = _TRANSACTIONAL if vendor == sql_lexer.POSTGRESQL else _CHANGING_ROWS | READS
    statements = sql_lexer.split(text, vendor).code.split(";")
    return known.issuperset(filter(None, map(_first_keyword, statements)))


def controls_transaction(text: str, vendor: str) -> bool:
    """Return whether one of several statements begins or ends a transaction."""
    statements = sql_lexer.split(text, vendor).code.split(";") if ";" in text else ()
    return any(_first_keyword(statement) in _TRANSACTION_CONTROL for statement in statements)


def may_wait_for_lock(text: str) -> bool:
    """Return whether the SQL is ordinary work that asks for a lock, unlike a report or DDL."""
    keywords = set(_keywords(text))
    if keywords - _LOCKING - READS:
        return False
    return writes(text) or "pg_advisory" in text.lower()


def is_single(text: str) -> bool:
    """Return whether the SQL is one statement."""
    return len(_keywords(text)) == 1


def precedes_snapshot(text: str) -> bool:
    """Return whether PostgreSQL can or must run the SQL before a transaction's first query."""
    if text.startswith(("SELECT", "INSERT", "UPDATE", "DELETE")):
        return False
    keywords = _keywords(text)
    if not keywords or keywords[0] not in _WITHOUT_SNAPSHOT:
        return False
    return _WITHOUT_SNAPSHOT.issuperset(keywords) or _SETS_TRANSACTION.search(text) is not None


def _keywords(text: str) -> list[str]:
    statements = sql_lexer.split(text).code.split(";")
    return [keyword for statement in statements if (keyword := _first_keyword(statement))]


def _first_keyword(statement: str) -> str:
    first = _FIRST_KEYWORD.match(statement)
    return "" if first is None else first[1].lower()
