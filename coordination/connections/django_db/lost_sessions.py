"""The SQL that keeps a PostgreSQL session from holding locks after its client has gone.

If a client's close never arrives, its session waits for it forever, with every lock that it took.
A proxy answers TCP keepalives, and no timeout of the server applies in the middle of a pipeline or
while it is blocked on sending. Only `pg_terminate_backend` ends such a session.

Concord therefore marks its own transactions in `pg_stat_activity`, for their duration only:

- Statements that commit by themselves start with the comment `STATEMENT_MARK`.
- A transaction of several round trips adds a suffix to `application_name`.

A transaction that the application began has neither mark. Every process that uses a database also
ends its lost sessions, with one more statement in a round trip that it makes anyway.
"""

import math

from coordination.runtime import clock

SILENCE_MS = 15_000
"""How long a marked transaction may wait for its client. With the checks, the manual says 30 s."""
CHECKS_PER_SILENCE = 3
LOCK_MARGIN_MS = 500
"""How much longer than its client the server waits for a lock."""

STATEMENT_MARK = "/* concord autocommit */ "
MARK_TRANSACTION = """set_config('application_name', left(current_setting('application_name'), 38)
    || ' [concord ' || current_setting('idle_in_transaction_session_timeout') || ']', true)"""
"""An SQL expression that marks the open transaction as Concord's, with its current idle timeout."""

# A transaction that runs a participant's code may be idle for longer than SILENCE_MS, but it never
# pauses in the middle of a request, except during COPY. Sessions belong to the login role, which a
# role that was assumed with SET ROLE may neither see nor end.
_END_LOST = r"""DO $$
DECLARE
    v_role text := current_setting('role');
    v_pid int;
BEGIN
    PERFORM set_config('role', 'none', true);
    FOR v_pid IN
        SELECT pid FROM pg_stat_activity, substring(
            application_name, ' \[concord (\d+(?:ms|s|min|h|d))\]$') AS idle_limit
        WHERE datname = current_database() AND pg_has_role(usesysid, 'USAGE')
            AND wait_event_type = 'Client' AND xact_start IS NOT NULL
            AND clock_timestamp() - state_change > CASE
                WHEN state = 'active' AND (starts_with(query, '{mark}') OR idle_limit IS NOT NULL
                    AND wait_event = 'ClientRead' AND query !~* '\mcopy\M')
                THEN interval '{silence_ms} ms' ELSE idle_limit::interval END
    LOOP
        RAISE WARNING 'Concord ends its session %, whose client has gone', v_pid;
        PERFORM pg_terminate_backend(v_pid);
    END LOOP;
    PERFORM set_config('role', v_role, true);
EXCEPTION WHEN OTHERS THEN
    RAISE WARNING 'Concord cannot end sessions whose client has gone: %', SQLERRM;
END $$"""

_MARK = STATEMENT_MARK.encode()
_HOLD_NO_LOCKS = (b"LISTEN", b"COMMIT PREPARED", b"ROLLBACK PREPARED")
_checked_at: dict[str, float] = {}


def marked(sql: bytes) -> bytes:
    """Return a statement that commits by itself, with the mark if it can take locks."""
    return sql if sql.startswith(_HOLD_NO_LOCKS) else _MARK + sql


def is_due(using: str) -> bool:
    """Return whether the caller should look for lost sessions now, and if so, assume it does."""
    now = clock.monotonic()
    if now - _checked_at.get(using, -math.inf) < SILENCE_MS / CHECKS_PER_SILENCE / 1000:
        return False
    _checked_at[using] = now
    return True


def end_if_due(using: str) -> list[str]:
    """Return the statement that ends the database's lost sessions, if it is due. It never fails."""
    return [_END_LOST.format(mark=STATEMENT_MARK, silence_ms=SILENCE_MS)] if is_due(using) else []


def limit_lock_waits(deadline_ms: int) -> str:
    """Return the statement that stops this transaction's lock waits once its client has given up.

    Otherwise each retry would leave one more session waiting.
    """
    return f"SELECT {_set_lock_timeout(deadline_ms)}"


def claim_transaction(using: str, deadline_ms: int) -> list[str]:
    """Return the statements that mark the open transaction, which Concord must have begun.

    They also limit its lock waits, unless the project has set its own limit.
    """
    claim = f"""SELECT set_config('idle_in_transaction_session_timeout', '{SILENCE_MS}', true),
    CASE WHEN current_setting('lock_timeout') = '0' THEN {_set_lock_timeout(deadline_ms)} END,
    {MARK_TRANSACTION}"""
    return [claim, *end_if_due(using)]


def lock_timeout_ms(deadline_ms: int) -> int:
    """Return PostgreSQL's `lock_timeout` for a client that waits for `deadline_ms`."""
    return min(deadline_ms + LOCK_MARGIN_MS, 2**31 - 1)


def _set_lock_timeout(deadline_ms: int) -> str:
    return f"set_config('lock_timeout', '{lock_timeout_ms(deadline_ms)}', true)"
