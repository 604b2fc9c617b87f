-- queues/stores/postgresql/functions.sql explains these functions.

CREATE OR REPLACE FUNCTION concord_queue_rows_max() RETURNS int LANGUAGE sql IMMUTABLE AS $$
    SELECT 5000
$$;

CREATE OR REPLACE FUNCTION concord_queue_lane(p_name text) RETURNS int LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE p_name WHEN 'ready' THEN 0 WHEN 'last_ready' THEN 10 WHEN 'arrived' THEN 11
        WHEN 'delayed' THEN 12 WHEN 'in_flight' THEN 13 WHEN 'expiring' THEN 14
        WHEN 'grouped' THEN 15 END
$$;

CREATE OR REPLACE FUNCTION concord_queue_all_lanes() RETURNS int8multirange
LANGUAGE sql IMMUTABLE AS $$
    SELECT concord_queue_lanes(concord_queue_lane('ready'), concord_queue_lane('grouped'))
$$;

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
        WHERE pg_visible_in_snapshot(p.writer, pg_current_snapshot())
        OFFSET 0) r
$$;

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

CREATE OR REPLACE FUNCTION concord_queue_cover(p_messages bigint[]) RETURNS int8multirange
LANGUAGE plpgsql IMMUTABLE STRICT AS $$
DECLARE
    v_keys bigint[];
    v_position bigint;
    v_positions bigint[];
    v_spans int8range[] := '{}';
BEGIN
    FOREACH v_keys SLICE 1 IN ARRAY p_messages LOOP
        IF v_keys[1] = 0 THEN
            v_positions := ARRAY[concord_queue_position(v_keys[2] + 1, v_keys[3])];
        ELSIF v_keys[1] = 4 THEN
            v_positions := ARRAY[
                concord_queue_position(concord_queue_lane('in_flight'), v_keys[2])];
        ELSIF v_keys[1] = 1 THEN
            v_positions := ARRAY[concord_queue_position(concord_queue_lane('delayed'), v_keys[2])];
        ELSIF v_keys[1] = 2 THEN
            v_positions := ARRAY[concord_queue_position(concord_queue_lane('arrived'), v_keys[3])];
        ELSE
            v_positions := '{}';
        END IF;
        IF v_keys[4] > 0 THEN
            v_positions := v_positions
                || concord_queue_position(concord_queue_lane('expiring'), v_keys[4]);
        END IF;
        IF v_keys[5] > 0 THEN
            v_positions := v_positions
                || concord_queue_position(concord_queue_lane('grouped'), v_keys[3]);
        END IF;
        FOREACH v_position IN ARRAY v_positions LOOP
            v_spans := array_append(v_spans, int8range(v_position, v_position + 64));
        END LOOP;
    END LOOP;
    IF cardinality(v_spans) <= 32 THEN RETURN int8multirange(VARIADIC v_spans); END IF;
    RETURN int8multirange(VARIADIC v_spans) + int8multirange(VARIADIC ARRAY(
        SELECT int8range(min(lower(span)), max(upper(span)))
        FROM unnest(int8multirange(VARIADIC v_spans)) span
        GROUP BY concord_queue_lane_of(lower(span)) HAVING count(*) > 8));
END $$;

CREATE OR REPLACE FUNCTION concord_queue_spans(
    p_id bigint, OUT spans int8multirange, OUT needs_merge boolean
) LANGUAGE plpgsql STABLE AS $$
DECLARE
    v_is_complete boolean;
    v_index oid := to_regclass('concord_queue_depth_writer');
    v_reads_before bigint := pg_stat_get_xact_tuples_returned(v_index);
BEGIN
    SELECT coalesce(range_agg(r.span) FILTER (WHERE r.has_checkpoint), '{}'),
        bool_or(r.has_checkpoint) AND count(*) < concord_queue_rows_max(),
        sum(10 + r.messages) FILTER (WHERE NOT r.merged) > 500
    INTO spans, v_is_complete, needs_merge
    FROM (SELECT d.has_checkpoint, d.merged,
            (abs(d.ready) + abs(d.delayed) + abs(d.grouped))::int AS messages,
            unnest(d.spans) AS span, generate_series(1, 1)
        FROM concord_queue_depth_rows(p_id) d LIMIT concord_queue_rows_max()) r;
    IF v_is_complete IS NOT TRUE THEN
        spans := concord_queue_all_lanes();
        needs_merge := true;
    ELSIF pg_stat_get_xact_tuples_returned(v_index) - v_reads_before > concord_queue_rows_max() THEN
        needs_merge := true;
    END IF;
END $$;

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
    LOCK TABLE concord_queue_message IN ACCESS SHARE MODE;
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

CREATE OR REPLACE FUNCTION concord_queue_inspect(p_after bigint, p_limit int)
RETURNS TABLE (id bigint, name text, is_damaged boolean, is_unmerged boolean)
LANGUAGE plpgsql STABLE SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    v_id bigint := p_after;
    v_counted numeric;
    v_gaps int8multirange;
BEGIN
    FOR inspected IN 1..p_limit LOOP
        SELECT m.queue_id INTO v_id FROM concord_queue_message m
        WHERE m.queue_id > v_id ORDER BY m.queue_id LIMIT 1;
        EXIT WHEN NOT FOUND;
        SELECT coalesce(sum(d.ready + d.delayed + d.grouped + d.in_flight), 0),
            count(*) = concord_queue_rows_max()
        INTO v_counted, is_unmerged
        FROM (SELECT * FROM concord_queue_depth_rows(v_id) LIMIT concord_queue_rows_max()) d;
        v_gaps := concord_queue_all_lanes();
        IF v_counted > 0 OR is_unmerged THEN
            v_gaps := v_gaps - (concord_queue_spans(v_id)).spans;
        END IF;
        id := v_id;
        name := (SELECT q.name FROM concord_queue q WHERE q.id = v_id);
        is_damaged := EXISTS (SELECT FROM concord_queue_bounds(concord_queue_all_lanes()) b
            WHERE concord_queue_first(v_id, v_gaps, b.lane, NULL) IS NOT NULL);
        RETURN NEXT;
    END LOOP;
END $$;

CREATE OR REPLACE FUNCTION concord_queue_reset_spans(p_id bigint) RETURNS void
LANGUAGE plpgsql SET jit = off AS $$
BEGIN
    PERFORM concord_queue_lock('merge', p_id);
    UPDATE concord_queue_tally t SET horizon = NULL
    WHERE t.queue_id = p_id AND t.horizon IS NOT NULL;
    UPDATE concord_queue_depth d SET horizon = NULL
    WHERE d.queue_id = p_id AND d.horizon IS NOT NULL;
    PERFORM concord_queue_wake(p_id, 1000);
END $$;

CREATE OR REPLACE FUNCTION concord_queue_recount(p_id bigint) RETURNS void
LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    v_stuck_groups text[];
BEGIN
    PERFORM concord_queue_lock('merge', p_id);
    LOCK TABLE concord_queue_message IN ACCESS SHARE MODE;
    INSERT INTO concord_queue_depth (queue_id, ready, delayed, grouped, in_flight)
    SELECT p_id, sum(ready), sum(delayed), sum(grouped), sum(in_flight) FROM (
        SELECT count(*) FILTER (WHERE m.stage = 0), count(*) FILTER (WHERE m.stage = 1),
            count(*) FILTER (WHERE m.stage IN (2, 3)), count(*) FILTER (WHERE m.stage = 4)
        FROM concord_queue_message m WHERE m.queue_id = p_id
        UNION ALL
        SELECT -d.ready, -d.delayed, -d.grouped, -d.in_flight FROM concord_queue_depth_rows(p_id) d
    ) parts (ready, delayed, grouped, in_flight);

    v_stuck_groups := ARRAY(SELECT m.grp FROM concord_queue_message m
        WHERE m.queue_id + 0 = p_id AND m.grp > '' GROUP BY m.grp HAVING bool_and(m.stage = 3));
    IF v_stuck_groups <> '{}' THEN
        PERFORM concord_queue_lock('group', p_id);
        PERFORM concord_queue_wake(p_id,
            concord_queue_free(p_id, v_stuck_groups, concord_now_us()));
    END IF;
END $$;
