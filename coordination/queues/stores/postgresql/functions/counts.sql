-- Statistics, totals and counts, and their checkpoints.
-- ../functions.sql has the overview, and explains the stages and names.
--
-- Each row of totals or counts names the transaction that inserted it, its `writer`. A merge
-- replaces all rows that it sees by one, the checkpoint, and notes there which writers it could not
-- see: those from `horizon` on, and those in `pending`. Readers look up only these writers. They
-- find every live row however late it commits, and pass none that was merged.
--
-- Transaction ids mean nothing on another server. A checkpoint therefore counts only while its xmin
-- is its writer, which a restored or replicated copy fails. Without one, all rows are read.
--
-- One transaction can commit any number of rows. A reader gives up its search for the checkpoint,
-- and for spans, after concord_queue_rows_max() of them, and each merge removes that many.


-- Return a queue's statistics from one snapshot, in the columns that sql_codec.decode_stats reads.
-- Called by QueueStore.stats().
CREATE OR REPLACE FUNCTION concord_queue_stats(p_queue text, p_dead text) RETURNS TABLE (
    now_us bigint, declaration text, publishing_paused int, consuming_paused int, ready numeric,
    grouped numeric, delayed numeric, in_flight numeric, dead_letters numeric, oldest_us bigint,
    published numeric, acked numeric, dead numeric, expired numeric, purged numeric,
    moved_in numeric, moved_out numeric, redriven numeric, delivered numeric, lapsed numeric
) LANGUAGE plpgsql STABLE SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
BEGIN
    RETURN QUERY SELECT concord_now_us(), q.declaration, q.publishing_paused::int,
        q.consuming_paused::int, counts.*,
        (SELECT coalesce(sum(d.ready + d.grouped + d.delayed + d.in_flight), 0)
            FROM concord_queue r, LATERAL (SELECT * FROM concord_queue_depth_rows(r.id) OFFSET 0) d
            WHERE r.name = p_dead),
        (SELECT min((SELECT m.published_us FROM concord_queue_message m
                WHERE m.queue_id = q.id AND m.stage = 0 AND m.sort = lane - 1
                    AND m.seq = (SELECT concord_queue_first(q.id, s.spans, lane, NULL))))
            FROM concord_queue_spans(q.id) s, generate_series(
                concord_queue_lane('ready'), concord_queue_lane('last_ready')) lane),
        totals.*
    FROM concord_queue q,
    LATERAL (SELECT coalesce(sum(d.ready + d.grouped), 0), coalesce(sum(d.grouped), 0),
            coalesce(sum(d.delayed), 0), coalesce(sum(d.in_flight), 0)
        FROM concord_queue_depth_rows(q.id) d) counts,
    LATERAL (SELECT coalesce(sum(t.published), 0), coalesce(sum(t.acked), 0),
            coalesce(sum(t.dead), 0), coalesce(sum(t.expired), 0), coalesce(sum(t.purged), 0),
            coalesce(sum(t.moved_in), 0), coalesce(sum(t.moved_out), 0),
            coalesce(sum(t.redriven), 0), coalesce(sum(t.delivered), 0), coalesce(sum(t.lapsed), 0)
        FROM concord_queue_tally_rows(q.id) t) totals
    WHERE q.name = p_queue;
END $$;


-- Record how one statement changed the number of messages in each stage, and the spans that it
-- wrote to. It inserts a row instead of updating a shared one, so that transactions neither wait
-- for nor conflict with each other.
-- Called by the triggers concord_queue_depth_insert, _update, _delete and _truncate, after each
-- statement on concord_queue_message.
CREATE OR REPLACE FUNCTION concord_queue_track_depth() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    v_path text;
BEGIN
    -- concord_queue_append writes its own row. A WHEN clause would be faster, but adding one waits
    -- for every open or prepared transaction that has published.
    IF current_setting('concord.is_counted', true) = 'on' THEN RETURN NULL; END IF;
    -- A restore has an empty search path. A SET clause would slow down every other statement.
    IF NOT pg_table_is_visible(TG_RELID) THEN
        v_path := current_setting('search_path');
        PERFORM set_config('search_path', quote_ident(TG_TABLE_SCHEMA), true);
    END IF;
    CASE TG_OP
    WHEN 'INSERT' THEN
        INSERT INTO concord_queue_depth
        SELECT queue_id, sum((stage = 0)::int), sum((stage = 1)::int),
            sum((stage IN (2, 3))::int), sum((stage = 4)::int), false,
            concord_queue_cover(array_agg(ARRAY[stage, sort, seq, expires_us, length(grp)]))
        FROM new_rows GROUP BY queue_id;
    WHEN 'DELETE' THEN
        INSERT INTO concord_queue_depth
        SELECT queue_id, -sum((stage = 0)::int), -sum((stage = 1)::int),
            -sum((stage IN (2, 3))::int), -sum((stage = 4)::int)
        FROM old_rows GROUP BY queue_id;
    WHEN 'UPDATE' THEN
        INSERT INTO concord_queue_depth
        SELECT queue_id, sum(n * (stage = 0)::int), sum(n * (stage = 1)::int),
            sum(n * (stage IN (2, 3))::int), sum(n * (stage = 4)::int), false,
            concord_queue_cover(array_agg(keys) FILTER (WHERE n = 1))
        FROM (SELECT queue_id, stage, 1 AS n,
                ARRAY[stage, sort, seq, expires_us, length(grp)] AS keys FROM new_rows
            UNION ALL SELECT queue_id, stage, -1, NULL FROM old_rows) r
        GROUP BY queue_id;
    WHEN 'TRUNCATE' THEN
        -- The lock waits for a merge, whose new row the DELETE would miss.
        LOCK TABLE concord_queue_depth IN EXCLUSIVE MODE;
        DELETE FROM concord_queue_depth;
    END CASE;
    IF v_path IS NOT NULL THEN PERFORM set_config('search_path', v_path, true); END IF;
    RETURN NULL;
END $$;


-- Return the most rows of totals or counts, and the most spans, that a consumer's call handles.
CREATE OR REPLACE FUNCTION concord_queue_rows_max() RETURNS int LANGUAGE sql IMMUTABLE AS $$
    SELECT 5000
$$;


-- Return a queue's rows of totals. The planner inlines this function and the next.
-- Called by concord_queue_held, concord_queue_stats and the merge.
CREATE OR REPLACE FUNCTION concord_queue_tally_rows(p_id bigint) RETURNS TABLE (
    row_id tid, published bigint, acked bigint, dead bigint, expired bigint, purged bigint,
    moved_in bigint, moved_out bigint, redriven bigint, delivered bigint, lapsed bigint
) LANGUAGE sql STABLE AS $$
    SELECT r.ctid, r.published, r.acked, r.dead, r.expired, r.purged, r.moved_in, r.moved_out,
        r.redriven, r.delivered, r.lapsed
    FROM (SELECT) always LEFT JOIN (
        SELECT newest.horizon, newest.pending FROM (
            SELECT t.horizon, t.pending, t.xmin = t.writer::xid AS is_local
            FROM concord_queue_tally t WHERE t.queue_id + 0 = p_id
            ORDER BY t.writer DESC LIMIT concord_queue_rows_max()) newest
        WHERE newest.horizon IS NOT NULL AND newest.is_local LIMIT 1) c ON true,
    LATERAL (
        SELECT t.ctid, t.* FROM concord_queue_tally t
        WHERE t.queue_id + 0 = p_id AND t.writer >= coalesce(c.horizon, '0')
        UNION ALL
        SELECT late.* FROM unnest(c.pending) p (writer), LATERAL (
            SELECT t.ctid, t.* FROM concord_queue_tally t
            WHERE t.queue_id + 0 = p_id AND t.writer = p.writer OFFSET 0) late
        -- A transaction that is still open has no visible rows, but may have many index entries.
        WHERE pg_visible_in_snapshot(p.writer, pg_current_snapshot())
        OFFSET 0) r
$$;


-- Return a queue's rows of counts.
-- Called by concord_queue_spans, concord_queue_stats and the merge.
CREATE OR REPLACE FUNCTION concord_queue_depth_rows(p_id bigint) RETURNS TABLE (
    row_id tid, ready bigint, delayed bigint, grouped bigint, in_flight bigint, merged boolean,
    spans int8multirange, has_checkpoint boolean
) LANGUAGE sql STABLE AS $$
    SELECT r.ctid, r.ready, r.delayed, r.grouped, r.in_flight, r.merged, r.spans,
        c.horizon IS NOT NULL
    FROM (SELECT) always LEFT JOIN (
        SELECT newest.horizon, newest.pending FROM (
            SELECT d.horizon, d.pending, d.xmin = d.writer::xid AS is_local
            FROM concord_queue_depth d WHERE d.queue_id = p_id
            ORDER BY d.writer DESC LIMIT concord_queue_rows_max()) newest
        WHERE newest.horizon IS NOT NULL AND newest.is_local LIMIT 1) c ON true,
    LATERAL (
        SELECT d.ctid, d.* FROM concord_queue_depth d
        WHERE d.queue_id = p_id AND d.writer >= coalesce(c.horizon, '0')
        UNION ALL
        SELECT late.* FROM unnest(c.pending) p (writer), LATERAL (
            SELECT d.ctid, d.* FROM concord_queue_depth d
            WHERE d.queue_id = p_id AND d.writer = p.writer OFFSET 0) late
        WHERE pg_visible_in_snapshot(p.writer, pg_current_snapshot())
        OFFSET 0) r
$$;


-- Replace a queue's rows of totals, and those of counts, by their sums. A sum is a checkpoint
-- unless there were too many rows for one call.
-- Called by concord_queue_reserve, concord_queue_merge_depths and MessageCounter.repair().
CREATE OR REPLACE FUNCTION concord_queue_merge(p_id bigint) RETURNS void LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    v_limit CONSTANT int := concord_queue_rows_max();
    v_snapshot pg_snapshot;
    v_horizon xid8;
    v_pending xid8[];
BEGIN
    IF NOT concord_queue_try_lock('merge', p_id) THEN RETURN; END IF;
    -- TRUNCATE locks the messages before the counts, too.
    LOCK TABLE concord_queue_message IN ACCESS SHARE MODE;
    -- The statements below see at least what this snapshot sees. It does not list this transaction.
    SELECT pg_current_snapshot() INTO v_snapshot;
    v_horizon := least(pg_snapshot_xmax(v_snapshot), pg_current_xact_id());
    v_pending := ARRAY(SELECT x FROM pg_snapshot_xip(v_snapshot) x WHERE x < v_horizon);

    WITH gone AS (
        DELETE FROM concord_queue_tally t WHERE t.ctid = ANY (ARRAY(
            SELECT r.row_id FROM concord_queue_tally_rows(p_id) r LIMIT v_limit))
        RETURNING t.*)
    INSERT INTO concord_queue_tally (queue_id, published, acked, dead, expired, purged, moved_in,
        moved_out, redriven, delivered, lapsed, horizon, pending)
    SELECT p_id, sum(published), sum(acked), sum(dead), sum(expired), sum(purged), sum(moved_in),
        sum(moved_out), sum(redriven), sum(delivered), sum(lapsed),
        CASE WHEN count(*) < v_limit THEN v_horizon END, v_pending
    FROM gone HAVING count(*) > 0;

    -- One statement, so that the spans cover the messages of exactly the rows that it deletes.
    WITH gone AS (
        DELETE FROM concord_queue_depth d WHERE d.ctid = ANY (ARRAY(
            SELECT r.row_id FROM concord_queue_depth_rows(p_id) r LIMIT v_limit))
        RETURNING d.*)
    INSERT INTO concord_queue_depth (queue_id, ready, delayed, grouped, in_flight, merged, spans,
        horizon, pending)
    SELECT p_id, coalesce(sum(ready), 0), coalesce(sum(delayed), 0), coalesce(sum(grouped), 0),
        coalesce(sum(in_flight), 0), true,
        concord_queue_trim(p_id, (concord_queue_spans(p_id)).spans),
        CASE WHEN count(*) < v_limit THEN v_horizon END, v_pending
    FROM gone;
END $$;


-- Merge each recently used queue that has several rows of totals or counts. A queue that is missed
-- here is merged after a later use.
-- Called by concord_queue_tidy.
CREATE OR REPLACE FUNCTION concord_queue_merge_depths() RETURNS void LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
BEGIN
    PERFORM concord_queue_merge(recent.queue_id) FROM (
        SELECT DISTINCT n.queue_id FROM (
            SELECT t.queue_id FROM concord_queue_tally t
            WHERE t.id > (SELECT l.id - 300 FROM concord_queue_tally l ORDER BY l.id DESC LIMIT 1)
            ORDER BY t.id LIMIT 300) n
        OFFSET 0) recent
    WHERE EXISTS (SELECT FROM concord_queue_tally_rows(recent.queue_id) OFFSET 1)
        OR EXISTS (SELECT FROM concord_queue_depth_rows(recent.queue_id) OFFSET 1);
END $$;
