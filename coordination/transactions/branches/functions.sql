-- The PostgreSQL functions of every database in which a participant runs an XA branch.
--
-- This is a readable copy that a test compares with a migrated database. Editing it changes no
-- database; see "PostgreSQL functions" in coordination/migrations/README.md.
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
-- transaction itself, CC004 for a read-only branch with p_must, and CC005 after a write to a
-- foreign table.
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


-- Raise CC005 if this transaction has written to a foreign table. Such a write gets no transaction
-- id and cannot be prepared. It also commits before the witness does, so a crash could leave it
-- applied in a branch that counts as aborted.
-- Called by concord_seal.
--
-- The table's lock shows the write, also through a partition, view, trigger or function.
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


-- Override synchronous_commit = off until the transaction ends. The session's default comes first,
-- because it may be stronger than 'on'. MAKE_DURABLE in connections/django_db/durability.py is the
-- same expression.
-- Called by every function whose commit the protocol relies on, also those of the coordinator.
CREATE OR REPLACE FUNCTION concord_make_durable() RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN CASE WHEN current_setting('synchronous_commit') <> 'off' THEN NULL
        WHEN set_config('synchronous_commit', NULL, true) = 'off'
        THEN set_config('synchronous_commit', 'on', true) END;
END $$;


-- Make this transaction's commit wait until the disk and the synchronous standbys have all earlier
-- WAL. Only a transaction that has written waits, so this writes a row and deletes it.
-- Called by witness_rows.py.
CREATE OR REPLACE FUNCTION concord_flush() RETURNS void LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    v_key text := 'flush:' || pg_current_xact_id();
BEGIN
    INSERT INTO concord_witness (branch_gid, kind, at) VALUES (v_key, 'A', clock_timestamp());
    DELETE FROM concord_witness w WHERE w.branch_gid = v_key;
    PERFORM concord_make_durable();
END $$;
