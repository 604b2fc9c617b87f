-- The PostgreSQL function of the inbox.
--
-- This is a readable copy that a test compares with a migrated database. Editing it changes no
-- database; see "PostgreSQL functions" in coordination/migrations/README.md.


-- Insert a message's record in the caller's transaction. Returns 'new', 'done' or 'busy'.
-- Called by repository.claim(), which describes the arguments.
CREATE OR REPLACE FUNCTION concord_inbox_claim(
    p_key uuid, p_lock bigint, p_published_us bigint, p_replaces_us bigint, p_days int
) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    -- The lock spares a second attempt from waiting for the first, and identifies its session.
    IF NOT pg_try_advisory_xact_lock(p_lock) THEN RETURN 'busy'; END IF;
    INSERT INTO concord_inbox AS i (key, published_us, forget_at)
    VALUES (p_key, p_published_us, now() + make_interval(days => p_days))
    ON CONFLICT (key) DO UPDATE
        SET published_us = excluded.published_us, forget_at = excluded.forget_at, result = NULL
        WHERE i.forget_at < now() OR i.published_us <= p_replaces_us;
    RETURN CASE WHEN FOUND THEN 'new' ELSE 'done' END;
END $$;
