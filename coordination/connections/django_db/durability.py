"""The SQL that makes one of Concord's commits durable where `synchronous_commit` is off."""

MAKE_DURABLE = """
    CASE WHEN current_setting('synchronous_commit') <> 'off' THEN NULL
        WHEN set_config('synchronous_commit', NULL, true) = 'off'
        THEN set_config('synchronous_commit', 'on', true) END"""
"""An SQL expression that overrides `synchronous_commit = off` until the transaction ends.

It tries the session's default first, which may be stronger than `on`. The SQL function
`concord_make_durable` is the same expression, for the functions that migrations install.
"""
