-- A branch's commit is durable, and a write to a foreign table is refused.

CREATE OR REPLACE FUNCTION concord_make_durable() RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN CASE WHEN current_setting('synchronous_commit') <> 'off' THEN NULL
        WHEN set_config('synchronous_commit', NULL, true) = 'off'
        THEN set_config('synchronous_commit', 'on', true) END;
END $$;


CREATE OR REPLACE FUNCTION concord_flush() RETURNS void LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    v_key text := 'flush:' || pg_current_xact_id();
BEGIN
    INSERT INTO concord_witness (branch_gid, kind, at) VALUES (v_key, 'A', clock_timestamp());
    DELETE FROM concord_witness w WHERE w.branch_gid = v_key;
    PERFORM concord_make_durable();
END $$;


CREATE OR REPLACE FUNCTION concord_reject_foreign_writes() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_table text;
BEGIN
    SELECT min(c.oid::regclass::text) INTO v_table
        FROM pg_locks l
        JOIN pg_foreign_table f ON f.ftrelid = l.relation
        JOIN pg_class c ON c.oid = l.relation
        WHERE l.pid = pg_backend_pid() AND (l.mode = 'RowExclusiveLock'
            -- This is TRUNCATE, unless the transaction has created or altered the table.
            OR l.mode = 'AccessExclusiveLock' AND age(c.xmin) > 0 AND age(f.xmin) > 0);
    IF v_table IS NOT NULL THEN
        RAISE EXCEPTION USING ERRCODE = 'CC005', MESSAGE = format(
            'the foreign table %s was written, but PostgreSQL cannot prepare such a write or '
            'commit it atomically: add the remote database to DATABASES and write through that '
            'alias, or use a Saga or TCC step with external = True', v_table);
    END IF;
END $$;


CREATE OR REPLACE FUNCTION concord_seal(p_branch text, p_mark text, p_after jsonb, p_must boolean)
RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('concord.branch', true) IS DISTINCT FROM p_mark THEN
        RAISE EXCEPTION 'its body ended the transaction by itself' USING ERRCODE = 'CC003';
    END IF;
    -- Reading pg_locks briefly stops the lock manager of the whole server.
    IF EXISTS (SELECT FROM pg_foreign_table) THEN
        PERFORM concord_reject_foreign_writes();
    END IF;
    IF pg_current_xact_id_if_assigned() IS NULL AND p_after IS NULL THEN
        IF p_must THEN
            RAISE EXCEPTION 'branch % wrote nothing', p_branch USING ERRCODE = 'CC004';
        END IF;
        RETURN false;
    END IF;
    INSERT INTO concord_witness (branch_gid, kind, after_commit, at)
        VALUES (p_branch, 'W', p_after, clock_timestamp());
    PERFORM concord_make_durable();
    RETURN true;
END $$;
