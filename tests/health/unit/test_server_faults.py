"""A server's error gives the same cause and fix to the Overview, the alert and the doctor."""

import pytest

from coordination.health.causes import SERVER_CAUSES
from coordination.health.doctor import failed_probe
from coordination.health.types import HealthStatus, Problem


@pytest.mark.parametrize(
    ("error", "title", "fix"),
    [
        ("Connection refused", "is unreachable", "Start the server"),
        ("FATAL: remaining connection slots are reserved", "are full", "max_connections"),
        ("(1040, 'Too many connections')", "are full", "max_connections"),
        ('too many connections for role "shop"', "are full", "role's CONNECTION LIMIT"),
        ('too many connections for database "shop"', "are full", "database's CONNECTION LIMIT"),
        ("no more connections allowed (max_client_conn)", "are full", "pooler's max_client_conn"),
        ("query_wait_timeout", "are full", "pool size"),
        ("ERR max number of clients reached", "are full", "maxclients"),
        ("access to vhost '/' refused: connection limit (1) is reached", "are full", "limit"),
        ('FATAL: database "shop" does not exist', "does not exist", "NAME"),
        ('FATAL: role "shop" does not exist', "login", "user"),
        ("password authentication failed; no pg_hba.conf entry", "login", "password"),
        ("no pg_hba.conf entry for host", "login", "pg_hba.conf"),
        ('permission denied for database "shop"', "login", "to connect"),
        ("NOAUTH Authentication required.", "login", "password"),
        ("ACCESS_REFUSED - access to exchange 'a' refused", "writes", "permission"),
        ("Commits wait for a synchronous standby", "writes", "replicas"),
        ("/srv/db.sqlite3 is read-only.", "writes", "folder"),
        ("the database system is starting up", "is running", "Wait"),
        ("canceling statement due to lock timeout", "is running", "blocks"),
        ("certificate verify failed", "is unreachable", "TLS"),
        ('could not translate host name "db"', "is unreachable", "DNS"),
    ],
)
def test_cause_and_fix(error, title, fix):
    for cause in SERVER_CAUSES:
        problem = Problem(
            cause=cause, subject="a", status=HealthStatus.DOWN, params={"error": error}
        )
        (message,) = failed_probe("a", cause, alias="a", error=error, check_id="W1").messages

        assert title in str(problem.title)
        assert fix in message.hint
        assert message.msg.startswith(str(problem.title))
        assert str(problem.fix).startswith(message.hint)
