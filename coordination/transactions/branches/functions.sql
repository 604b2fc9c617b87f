-- The PostgreSQL functions of every database in which a participant runs an XA branch.
--
-- This is a readable copy that a test compares with a migrated database. Editing it changes no
-- database; see "PostgreSQL functions" in CONTRIBUTING.md.
--
-- A witness is a row that a branch inserts in the same transaction as its work, as proof that the
-- work committed. witness_rows.py describes it. The "body" is the participant's function.


-- Start an attempt at a branch: lock the branch, mark the database transaction, and report any
-- earlier attempt.
-- Called by xa_attempt.py before the body.
--
--   p_branch  the branch's gid
--   p_mark    a value unique to this attempt. In concord.branch, it disappears when the transaction
--             ends. In concord.committed, it remains afterwards only if the transaction committed.
--   p_limit   the body's lock_timeout and statement_timeout, with a unit
--
-- Returns NULL if the body may run, and otherwise:
--   W  a witness shows that the branch committed
--   A  a tombstone shows that the branch was aborted
--   P  an earlier attempt has prepared the branch
--   B  another attempt is running (busy)
CREATE OR REPLACE FUNCTION concord_enter(p_branch text, p_mark text, p_limit text) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    v_locked boolean := pg_try_advisory_xact_lock(hashtextextended(p_branch, 0));
    v_found text;
BEGIN
    PERFORM set_config('concord.branch', p_mark, true),
        set_config('concord.committed', p_mark, false),
        set_config('lock_timeout', p_limit, true), set_config('statement_timeout', p_limit, true);
    -- A prepared transaction keeps its advisory lock, so getting the lock proves that no other
    -- attempt is running or prepared. This later snapshot sees the witness of the lock's last
    -- holder.
    SELECT w.kind INTO v_found FROM concord_witness w WHERE w.branch_gid = p_branch;
    IF v_found IS NOT NULL OR v_locked THEN
        RETURN v_found;
    END IF;
    PERFORM FROM pg_prepared_xacts WHERE gid = p_branch AND database = current_database();
    RETURN CASE WHEN FOUND THEN 'P' ELSE 'B' END;
END $$;


-- Seal a branch just before its PREPARE or COMMIT: check that this is still the transaction that
-- concord_enter marked, and insert the witness.
-- Called by xa_attempt.py after the body.
--
--   p_after  the Celery signatures to send after the commit, or NULL
--   p_must   whether to raise if there is nothing to commit, so that the statements that were sent
--            with this one do not run
--
-- Returns false for a read-only branch, which needs no witness. Raises CC003 if the body ended the
-- transaction itself, and CC004 for a read-only branch with p_must.
CREATE OR REPLACE FUNCTION concord_seal(p_branch text, p_mark text, p_after jsonb, p_must boolean)
RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('concord.branch', true) IS DISTINCT FROM p_mark THEN
        RAISE EXCEPTION 'its body ended the transaction by itself' USING ERRCODE = 'CC003';
    END IF;
    IF pg_current_xact_id_if_assigned() IS NULL AND p_after IS NULL THEN
        IF p_must THEN
            RAISE EXCEPTION 'branch % wrote nothing', p_branch USING ERRCODE = 'CC004';
        END IF;
        RETURN false;
    END IF;
    INSERT INTO concord_witness (branch_gid, kind, after_commit, at)
        VALUES (p_branch, 'W', p_after, clock_timestamp());
    RETURN true;
END $$;
