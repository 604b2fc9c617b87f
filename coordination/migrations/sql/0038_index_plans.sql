-- Makes the functions of counters, publishing, registers and transactions find their rows by index.
--
-- A connection caches a function's plans until the table is next analyzed. A plan made for an empty
-- table reads the whole table, so until then each call would be slower than the one before. JIT is
-- turned off because a disabled plan type has a cost that would trigger compilation.
--
-- A database has only the functions that its routers allow. CREATE OR REPLACE resets a function's
-- settings, so a later migration that replaces one must repeat them.

DO $migration$
DECLARE
    v_function regproc;
BEGIN
    IF to_regproc('concord_counter_change') IS NOT NULL THEN
        -- Deletes a batch of expired op id results. The subquery makes the time a constant, so that
        -- the index scan stops at the first live result. The event table's trigger cannot cap that
        -- table if every writer is SERIALIZABLE, so this function does it too.
        CREATE OR REPLACE FUNCTION concord_counter_clean_up() RETURNS void LANGUAGE plpgsql AS $$
        BEGIN
            DELETE FROM concord_counter_answer WHERE ctid = ANY (ARRAY(
                SELECT ctid FROM concord_counter_answer WHERE until_us <= (SELECT concord_now_us())
                ORDER BY until_us LIMIT 2000 FOR UPDATE SKIP LOCKED));
            PERFORM concord_event_cap((SELECT id FROM concord_event_row ORDER BY id DESC LIMIT 1));
        END $$;
    END IF;

    IF to_regproc('concord_queue_told') IS NOT NULL THEN
        -- Returns the saved result of an op id; 0025_queue_answers.sql explains concord.first_use.
        -- The "+ 0" rules out the index on until_us, in which every live result would match.
        CREATE OR REPLACE FUNCTION concord_queue_told(p_id bigint, p_op text, p_now bigint)
        RETURNS text LANGUAGE plpgsql AS $$
        BEGIN
            IF current_setting('concord.first_use', true) = p_op THEN RETURN NULL; END IF;
            RETURN (SELECT a.said FROM concord_queue_answer a
                WHERE a.queue_id = p_id AND a.op = p_op AND a.until_us + 0 > p_now);
        END $$;
    END IF;

    FOR v_function IN SELECT to_regproc('concord_' || name) FROM unnest('{
        counter_change, counter_clean_up, queue_told,
        register_read, register_decide, acceptor_cell_ask,
        begin, enlist, claim, vote, precommit, decide, finish, note
    }'::text[]) name LOOP
        CONTINUE WHEN v_function IS NULL;
        EXECUTE 'ALTER FUNCTION ' || v_function
            || ' SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off';
    END LOOP;
END $migration$;
