"""Finds the cause and the fix in a server's error, for the Overview, the alerts and `doctor`.

Client libraries report most refusals as connection errors, and an incident stores only the text.
"""

import re
from enum import Enum, auto
from typing import Final, NamedTuple

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _

from coordination.connections.database_errors import NO_CONNECTION_LEFT
from coordination.translatable import Text


class ServerState(Enum):
    """What a failing server does."""

    UNREACHABLE = auto()
    FULL = auto()
    """It has no connection left."""
    REJECTS_LOGIN = auto()
    MISSING = auto()
    """The server runs, but lacks the database or virtual host."""
    REJECTS_WRITES = auto()
    BUSY = auto()
    OVERLOADED = auto()
    """It answers simple statements, so the project's work may go on."""


class ServerFault(NamedTuple):
    """A known cause of a server's failure."""

    state: ServerState
    pattern: str
    advice: Text

    @property
    def refuses_connections(self) -> bool:
        """Whether new connections fail, although open ones may still work."""
        return self.state in (ServerState.FULL, ServerState.REJECTS_LOGIN, ServerState.MISSING)

    def title(self, server: Text) -> Text:
        """Return the headline about `server`, which is a phrase such as "The broker"."""
        return format_lazy(_TITLES[self.state], server=server)

    def fix(self, setting: str) -> Text:
        """Return what the operator should do about the server that `setting` configures."""
        return format_lazy(self.advice, setting=setting)


_TITLES: Final = {
    ServerState.UNREACHABLE: _("{server} is unreachable"),
    ServerState.FULL: _("{server} is running, but its connections are full"),
    ServerState.REJECTS_LOGIN: _("{server} rejects the login"),
    ServerState.MISSING: _("{server} does not exist on its server"),
    ServerState.REJECTS_WRITES: _("{server} rejects writes"),
    ServerState.BUSY: _("{server} is running, but does not serve requests"),
    ServerState.OVERLOADED: _("{server} is overloaded"),
}


def _full(pattern: str, limit: Text) -> ServerFault:
    advice = _(
        "Free the connections that leak or wait, for example by restarting the process that "
        "holds them. If all are needed, raise {limit}."
    )
    return ServerFault(ServerState.FULL, pattern, format_lazy(advice, limit=limit))


# redis-py removes the codes OOM, READONLY and NOPERM from its messages.
DENIAL: Final = ServerFault(
    ServerState.REJECTS_WRITES,
    "NOPERM|no permissions to run|permission denied for|NoAuth|access to exchange",
    _("Give the account in {setting} the permission that it lacks."),
)
REDIS_OUT_OF_MEMORY: Final = ServerFault(
    ServerState.REJECTS_WRITES,
    "not allowed when used memory",
    _("Redis is full. Free memory, or raise maxmemory on the server in {setting}."),
)
READ_ONLY: Final = ServerFault(
    ServerState.REJECTS_WRITES,
    "against a read only replica|read-only|during recovery",
    _("Make the server writable, or point {setting} at the primary."),
)
OVERLOADED: Final = ServerFault(
    ServerState.OVERLOADED,
    "The health query timed out, but a simpler one did not",
    _("Find the work that blocks or overloads the server, and end it."),
)
UNKNOWN: Final = ServerFault(
    ServerState.UNREACHABLE, "", _("Start the server, or correct its address in {setting}.")
)

# The first match applies. One error can list several attempts, such as with and without TLS.
_FAULTS: Final = (
    _full("too many connections for role", _("the role's CONNECTION LIMIT")),
    _full("too many connections for database", _("the database's CONNECTION LIMIT")),
    _full("max_client_conn", _("the pooler's max_client_conn")),
    _full("query_wait_timeout", _("the pooler's pool size")),
    _full("max number of clients", "maxclients"),
    _full(
        r"connection limit.* reached|max_\w+_connections|no more connections allowed",
        _("the limit that the error names"),
    ),
    _full("(?i)" + "|".join(NO_CONNECTION_LEFT), "max_connections"),
    ServerFault(
        ServerState.MISSING,
        r'database "[^"]*" does not exist|no such database|Unknown database|vhost \S+ not found'
        "|DB index is out of range",
        _("Correct the end of the URL or the NAME in {setting}, or create what it names."),
    ),
    ServerFault(
        ServerState.REJECTS_LOGIN,
        "permission denied for database|not permitted to log in|access to vhost"
        "|not currently accepting connections",
        _("On the server, allow the account in {setting} to connect."),
    ),
    DENIAL,
    ServerFault(
        ServerState.REJECTS_LOGIN,
        "(?i)authentication (failed|required)|no password supplied|access denied for user"
        "|wrongpass|noauth|invalid (username-)?password|access_refused|login was refused"
        '|role "[^"]*" does not exist|no such user|without any password configured|RequireSasl',
        _("Correct the user and the password in {setting}."),
    ),
    ServerFault(
        ServerState.REJECTS_LOGIN,
        r"pg_hba\.conf",
        _("Allow this host in the server's pg_hba.conf, or correct sslmode in {setting}."),
    ),
    REDIS_OUT_OF_MEMORY,
    ServerFault(
        ServerState.REJECTS_WRITES,
        "MISCONF |disk is full|No space left on device",
        _("Free space on the server's disk, or repair the disk."),
    ),
    ServerFault(
        ServerState.REJECTS_WRITES,
        "blocks publishers",
        _("Free memory or disk space on the server, until its alarm clears."),
    ),
    ServerFault(
        ServerState.REJECTS_WRITES,
        "NOREPLICAS |synchronous standby|NotReadOnlyCall",
        _("Bring back the replicas that must confirm this server's writes."),
    ),
    ServerFault(
        ServerState.REJECTS_WRITES, "QuotaExceeded", _("Raise the quota of the store's nodes.")
    ),
    ServerFault(
        ServerState.REJECTS_WRITES,
        r"opened read-only|^/.* is read-only\.",
        _("Make the file and its folder writable, and open it for writing in {setting}."),
    ),
    READ_ONLY,
    OVERLOADED,
    ServerFault(
        ServerState.BUSY,
        "is loading the dataset|system is (starting up|in recovery mode|not yet accepting)",
        _("Wait until the server has loaded its data. Its log shows the progress."),
    ),
    ServerFault(
        ServerState.BUSY,
        "tables do not finish|due to (lock|statement) timeout|is busy running",
        _("Find the work that blocks or overloads the server, and end it."),
    ),
    ServerFault(
        ServerState.UNREACHABLE,
        "(?i)certificate|does not support SSL",
        _("Correct the TLS options in {setting}, or renew the certificate."),
    ),
    ServerFault(
        ServerState.UNREACHABLE,
        "(translate|resolve) host|Name or service not known|in name resolution|nodename nor",
        _("Correct the host name in {setting}, or restore its DNS record."),
    ),
    ServerFault(ServerState.UNREACHABLE, "URL is malformed", _("Correct the URL in {setting}.")),
    ServerFault(ServerState.UNREACHABLE, "pip install", _("Install the client library.")),
)


def fault_of(error: str) -> ServerFault:
    """Return the fault that a server's error shows, or `UNKNOWN`."""
    return next((fault for fault in _FAULTS if re.search(fault.pattern, error)), UNKNOWN)
