"""Which of our tables a database has."""

from django.db import connections

from coordination.connections.deadlines import bounded

_found: set[tuple[str, str, str]] = set()


def has_table(using: str, table: str) -> bool:
    """Whether this database has the table. It is looked for until it is there."""
    place = (using, str(connections[using].settings_dict["NAME"]), table)
    if place not in _found:
        connection = connections[using]
        with bounded(using), connection.cursor() as cursor:
            if connection.vendor == "postgresql":
                # The introspection of django-tenants lists only the current tenant's schema.
                cursor.execute("SELECT to_regclass(%s) IS NOT NULL", [table])
                exists = cursor.fetchone()[0]
            else:
                exists = table in connection.introspection.table_names(cursor)
        if exists:
            _found.add(place)
    return place in _found
