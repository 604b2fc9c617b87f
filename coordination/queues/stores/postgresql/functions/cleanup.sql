-- Deleting expired results, dedup ids and waiters.
-- ../functions.sql has the overview, and explains the stages and names.


-- Clean up: delete a batch of expired results, dedup ids and waiters, and merge the rows of totals
-- and counts.
-- Called by the store after about 1 % of its calls.
--
-- A full pass also reads the deleted rows that an old snapshot keeps. If they are many, the session
-- makes one short pass for each 1,000 of them, which starts where the previous pass stopped. The
-- setting concord.queue_cleanup holds the number of short passes left, and that position.
CREATE OR REPLACE FUNCTION concord_queue_tidy() RETURNS void LANGUAGE plpgsql
-- A sequential scan would compare every row with each of the thousands of row ids.
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    v_now bigint := concord_now_us();
    v_saved bigint[] := nullif(current_setting('concord.queue_cleanup', true), '');
    v_short_passes bigint := coalesce(v_saved[1], 0);
    v_from bigint := CASE WHEN v_short_passes > 0 THEN v_saved[2] ELSE 0 END;
    v_next bigint;
    v_reads bigint := concord_queue_cleanup_reads();
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true);
    WITH answers AS (
        DELETE FROM concord_queue_answer a WHERE a.ctid = ANY (ARRAY(
            SELECT b.ctid FROM concord_queue_answer b WHERE b.until_us BETWEEN v_from AND v_now
            ORDER BY b.until_us LIMIT 1000 FOR UPDATE SKIP LOCKED))
        RETURNING a.until_us
    ), dedups AS (
        DELETE FROM concord_queue_dedup a WHERE a.ctid = ANY (ARRAY(
            SELECT b.ctid FROM concord_queue_dedup b WHERE b.until_us BETWEEN v_from AND v_now
            ORDER BY b.until_us LIMIT 1000 FOR UPDATE SKIP LOCKED))
        RETURNING a.until_us)
    SELECT least(v_now, (SELECT max(until_us) FROM answers HAVING count(*) = 1000),
        (SELECT max(until_us) FROM dedups HAVING count(*) = 1000)) INTO v_next;
    IF v_short_passes > 0 THEN
        v_short_passes := v_short_passes - 1;
    ELSE
        DELETE FROM concord_queue_waiter a WHERE a.ctid = ANY (ARRAY(
            SELECT b.ctid FROM concord_queue_waiter b WHERE b.until_us <= v_now
            LIMIT 1000 FOR UPDATE SKIP LOCKED));
        -- Without an old snapshot, a pass reads its own batches and those of the previous pass.
        v_short_passes := (concord_queue_cleanup_reads() - v_reads - 6000) / 1000;
    END IF;
    PERFORM set_config('concord.queue_cleanup', ARRAY[v_short_passes, v_next]::text, false);
    PERFORM concord_queue_merge_depths();
END $$;


-- Return a running count of the entries that this session has read from the indexes of expiry.
-- Called by concord_queue_tidy.
CREATE OR REPLACE FUNCTION concord_queue_cleanup_reads() RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
    RETURN pg_stat_get_xact_tuples_returned(to_regclass('concord_queue_answer_until'))
        + pg_stat_get_xact_tuples_returned(to_regclass('concord_queue_dedup_until'))
        + pg_stat_get_xact_tuples_returned(to_regclass('concord_queue_waiter_until'));
END $$;
