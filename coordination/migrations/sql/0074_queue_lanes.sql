CREATE OR REPLACE FUNCTION concord_queue_lane(p_name text) RETURNS int LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE p_name WHEN 'ready' THEN 0 WHEN 'last_ready' THEN 10 WHEN 'arrived' THEN 11
        WHEN 'delayed' THEN 12 WHEN 'in_flight' THEN 13 WHEN 'expiring' THEN 14
        WHEN 'grouped' THEN 15 END
$$;

CREATE OR REPLACE FUNCTION concord_queue_first(
    p_id bigint, p_spans int8multirange, p_lane bigint, p_until bigint
) RETURNS bigint LANGUAGE plpgsql STABLE AS $$
DECLARE
    v_spans int8multirange := p_spans * int8multirange(int8range(
        concord_queue_position(p_lane, 0), concord_queue_position(p_lane, p_until + 1)));
BEGIN
    IF isempty(v_spans) THEN
        RETURN NULL;
    ELSIF p_lane <= concord_queue_lane('arrived') THEN
        RETURN (SELECT f.seq FROM concord_queue_bounds(v_spans) b, LATERAL (
            SELECT m.seq FROM concord_queue_message m WHERE m.queue_id = p_id
                AND m.stage = CASE p_lane WHEN concord_queue_lane('arrived') THEN 2 ELSE 0 END
                AND m.sort = CASE p_lane WHEN concord_queue_lane('arrived') THEN 0
                    ELSE p_lane - 1 END
                AND m.seq >= b.low AND m.seq < b.high
            ORDER BY m.seq LIMIT 1) f LIMIT 1);
    ELSIF p_lane <= concord_queue_lane('in_flight') THEN
        RETURN (SELECT f.sort FROM concord_queue_bounds(v_spans) b, LATERAL (
            SELECT m.sort FROM concord_queue_message m WHERE m.queue_id = p_id
                AND m.stage = CASE p_lane WHEN concord_queue_lane('delayed') THEN 1 ELSE 4 END
                AND m.sort >= b.low AND m.sort < b.high
            ORDER BY m.sort LIMIT 1) f LIMIT 1);
    ELSIF p_lane = concord_queue_lane('expiring') THEN
        RETURN (SELECT f.expires_us FROM concord_queue_bounds(v_spans) b, LATERAL (
            SELECT m.expires_us FROM concord_queue_message m WHERE m.queue_id + 0 = p_id
                AND m.expires_us > 0 AND m.taken_by = ''
                AND m.expires_us >= b.low AND m.expires_us < b.high
            ORDER BY m.expires_us LIMIT 1) f LIMIT 1);
    END IF;
    RETURN (SELECT f.seq FROM concord_queue_bounds(v_spans) b, LATERAL (
        SELECT m.seq FROM concord_queue_message m WHERE m.queue_id + 0 = p_id
            AND length(m.grp) > 0 AND m.seq + 0 >= b.low AND m.seq + 0 < b.high
        ORDER BY m.seq + 0 LIMIT 1) f LIMIT 1);
END $$;

CREATE OR REPLACE FUNCTION concord_queue_expired(p_id bigint, p_now bigint)
RETURNS bigint LANGUAGE plpgsql STABLE
SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
    v_first bigint := concord_queue_first(p_id, (concord_queue_spans(p_id)).spans,
        concord_queue_lane('expiring'), p_now);
BEGIN
    RETURN (SELECT count(*) FROM concord_queue_message m WHERE m.queue_id + 0 = p_id
        AND m.expires_us > 0 AND m.expires_us BETWEEN v_first AND p_now AND m.taken_by = '');
END $$;

CREATE OR REPLACE FUNCTION concord_queue_expire(
    q concord_queue, p_node text, p_op text, p_now bigint, p_groups boolean
) RETURNS text[] LANGUAGE plpgsql AS $$
DECLARE
    v_rows tid[];
    v_ids text[];
    v_groups text[];
    v_first bigint := concord_queue_first(q.id, (concord_queue_spans(q.id)).spans,
        concord_queue_lane('expiring'), p_now);
BEGIN
    IF v_first IS NULL THEN RETURN '{}'; END IF;
    v_rows := ARRAY(SELECT m.ctid FROM concord_queue_message m
        WHERE m.queue_id + 0 = q.id AND m.expires_us > 0 AND m.expires_us BETWEEN v_first AND p_now
            AND m.taken_by = '' AND (p_groups OR m.grp = '')
        ORDER BY m.expires_us LIMIT 1000 FOR UPDATE SKIP LOCKED);
    IF v_rows = '{}' THEN RETURN '{}'; END IF;
    WITH gone AS (DELETE FROM concord_queue_message m WHERE m.ctid = ANY (v_rows)
        RETURNING m.message, m.grp)
    SELECT array_agg(g.message), array_agg(g.grp) INTO v_ids, v_groups FROM gone g;
    INSERT INTO concord_queue_tally (queue_id, expired) VALUES (q.id, cardinality(v_ids));
    PERFORM concord_queue_tell(p_node, q.name, p_op, 'message.expired', v_ids, '{}');
    RETURN v_groups;
END $$;

CREATE OR REPLACE FUNCTION concord_queue_free(p_id bigint, p_groups text[], p_now bigint)
RETURNS int
LANGUAGE plpgsql SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
    v_rows tid[];
BEGIN
    IF array_to_string(p_groups, '') = '' THEN RETURN 0; END IF;
    v_rows := ARRAY(
        -- Part of this statement, so that no message can commit outside the spans unnoticed.
        WITH bounds AS MATERIALIZED (
            SELECT b.low, b.high FROM concord_queue_spans(p_id) s, concord_queue_bounds(
                concord_queue_trim(p_id, s.spans * concord_queue_lanes(
                    concord_queue_lane('grouped'), concord_queue_lane('grouped')))) b)
        SELECT locked.ctid FROM (SELECT DISTINCT unnest(p_groups) AS name) g,
        -- The group's message that is ready, delayed or in flight, or else its first. One lookup
        -- per stage: with `stage IN (...)`, the planner may read the whole group instead.
        LATERAL (SELECT s.stage, n.ctid FROM bounds b, (VALUES (0), (1), (2), (3), (4)) s (stage),
            LATERAL (SELECT m.ctid, m.seq FROM concord_queue_message m
                WHERE m.queue_id + 0 = p_id AND m.grp = g.name AND m.grp > '' AND m.stage = s.stage
                    AND m.seq >= b.low AND m.seq < b.high
                ORDER BY m.seq LIMIT 1) n
            ORDER BY s.stage IN (2, 3), n.seq LIMIT 1) head,
        LATERAL (SELECT m.ctid FROM concord_queue_message m
            WHERE m.ctid = head.ctid AND head.stage IN (2, 3) FOR UPDATE) locked
        WHERE g.name > '');
    IF v_rows <> '{}' THEN
        UPDATE concord_queue_message m SET
            stage = CASE WHEN m.due_us > p_now THEN 1 ELSE 0 END,
            sort = CASE WHEN m.due_us > p_now THEN m.due_us ELSE 9 - m.priority END
        WHERE m.ctid = ANY (v_rows);
    END IF;
    RETURN cardinality(v_rows);
END $$;

CREATE OR REPLACE FUNCTION concord_queue_is_behind(
    p_id bigint, p_spans int8multirange, p_now bigint
) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
BEGIN
    -- The usual case: apart from ready messages there are only leases, and none has ended.
    IF p_spans - concord_queue_lanes(concord_queue_lane('ready'), concord_queue_lane('last_ready'))
        <@ int8range(concord_queue_position(concord_queue_lane('in_flight'), p_now + 1),
            concord_queue_position(concord_queue_lane('in_flight'), NULL))
    THEN
        RETURN false;
    END IF;
    RETURN coalesce(concord_queue_first(p_id, p_spans, concord_queue_lane('arrived'), NULL),
        concord_queue_first(p_id, p_spans, concord_queue_lane('delayed'), p_now),
        concord_queue_first(p_id, p_spans, concord_queue_lane('in_flight'), p_now),
        concord_queue_first(p_id, p_spans, concord_queue_lane('expiring'), p_now)) IS NOT NULL;
END $$;

CREATE OR REPLACE FUNCTION concord_queue_bring_on(
    q concord_queue, p_node text, p_op text, p_now bigint, p_max_attempts int, p_dead text
) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    v_rows tid[];
    v_ids text[];
    v_groups text[] := '{}';
    v_more text[];
    v_dead bigint;
    v_locked boolean;
    v_spans int8multirange := (concord_queue_spans(q.id)).spans;
    -- Where each scan starts. NULL matches no row.
    v_arrived bigint := concord_queue_first(q.id, v_spans, concord_queue_lane('arrived'), NULL);
    v_due bigint := concord_queue_first(q.id, v_spans, concord_queue_lane('delayed'), p_now);
    v_lapsed bigint := concord_queue_first(q.id, v_spans, concord_queue_lane('in_flight'), p_now);
    v_expired bigint := concord_queue_first(q.id, v_spans, concord_queue_lane('expiring'), p_now);
BEGIN
    -- Take the group lock only if a message of a group is affected.
    v_locked := v_arrived IS NOT NULL
        OR EXISTS (SELECT FROM concord_queue_message m WHERE m.queue_id = q.id AND m.stage = 4
            AND m.sort BETWEEN v_lapsed AND p_now AND m.grp || '' <> '')
        -- Only among the expired messages that this call deletes.
        OR EXISTS (SELECT FROM (
            SELECT m.grp FROM concord_queue_message m WHERE m.queue_id + 0 = q.id
                AND m.expires_us > 0 AND m.expires_us BETWEEN v_expired AND p_now
                AND m.taken_by = ''
            ORDER BY m.expires_us LIMIT 1000) e WHERE e.grp <> '');
    IF v_locked THEN PERFORM concord_queue_lock('group', q.id); END IF;

    -- A message whose lease expired is delivered first and alone: it may have crashed its consumer.
    v_rows := ARRAY(SELECT m.ctid FROM concord_queue_message m
        WHERE m.queue_id = q.id AND m.stage = 4 AND m.sort BETWEEN v_lapsed AND p_now
            AND (p_max_attempts = 0 OR m.attempts < p_max_attempts)
        ORDER BY m.sort LIMIT 100 FOR UPDATE SKIP LOCKED);
    IF v_rows <> '{}' THEN
        WITH again AS (UPDATE concord_queue_message m
            SET stage = 0, sort = -1, taken_by = '', suspect = true
            WHERE m.ctid = ANY (v_rows) RETURNING m.message)
        SELECT array_agg(a.message) INTO v_ids FROM again a;
        INSERT INTO concord_queue_tally (queue_id, lapsed) VALUES (q.id, cardinality(v_ids));
        PERFORM concord_queue_tell(p_node, q.name, p_op, 'message.lapsed', v_ids, '{}');
    END IF;
    -- Dead-letter the messages whose last attempt expired. The error text means "the consumer's
    -- lease expired", and must equal LEASE_EXPIRED_ERROR in ../../result_codes.py.
    IF p_max_attempts > 0 THEN
        SELECT array_agg(t.ctid), array_agg(t.grp) INTO v_rows, v_more FROM (
            SELECT m.ctid, m.grp FROM concord_queue_message m
            WHERE m.queue_id = q.id AND m.stage = 4 AND m.sort BETWEEN v_lapsed AND p_now
                AND m.attempts >= p_max_attempts AND (v_locked OR m.grp = '')
            ORDER BY m.sort LIMIT 100 FOR UPDATE SKIP LOCKED) t;
        IF v_rows IS NOT NULL THEN
            SELECT d.id INTO v_dead FROM concord_queue d WHERE d.name = p_dead;
            IF NOT FOUND THEN RETURN false; END IF;
            INSERT INTO concord_queue_tally (queue_id, lapsed)
                VALUES (q.id, cardinality(v_rows));
            PERFORM concord_queue_bury(v_rows, p_node, p_op, q.id, q.name, v_dead, p_dead,
                '"Its taker said nothing in time."', '{"lapsed": true}');
            v_groups := v_groups || v_more;
        END IF;
    END IF;

    IF v_expired IS NOT NULL THEN
        v_groups := v_groups || concord_queue_expire(q, p_node, p_op, p_now, v_locked);
    END IF;

    v_rows := ARRAY(SELECT m.ctid FROM concord_queue_message m
        WHERE m.queue_id = q.id AND m.stage = 1 AND m.sort BETWEEN v_due AND p_now
        ORDER BY m.sort LIMIT 1000 FOR UPDATE SKIP LOCKED);
    IF v_rows <> '{}' THEN
        UPDATE concord_queue_message m SET stage = 0, sort = 9 - m.priority
            WHERE m.ctid = ANY (v_rows);
    END IF;

    IF v_locked THEN
        -- Put new messages in line within their groups, and advance every affected group.
        WITH seen AS (
            UPDATE concord_queue_message m SET stage = 3 WHERE m.ctid = ANY (ARRAY(
                SELECT a.ctid FROM concord_queue_message a
                WHERE a.queue_id = q.id AND a.stage = 2 AND a.sort = 0 AND a.seq >= v_arrived
                ORDER BY a.seq LIMIT 1000))
            RETURNING m.grp)
        SELECT v_groups || array_agg(s.grp) INTO v_groups FROM seen s;
        PERFORM concord_queue_free(q.id, v_groups, p_now);
    END IF;
    RETURN true;
END $$;

CREATE OR REPLACE FUNCTION concord_queue_reserve(
    p_node text, p_queue text, p_op text, p_kept_ms bigint, p_count int, p_visibility_us bigint,
    p_max_attempts int, p_dead text, p_channel text, p_stay_us bigint,
    OUT answer text, OUT look_us bigint, OUT taken text
) LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    q concord_queue;
    v_now bigint := concord_now_us();
    v_said text;
    v_rows tid[];
    v_first bigint;
    v_spans int8multirange;
    v_needs_merge boolean;
    v_is_behind boolean;
    v_ids text[];
    v_attempts int[];
BEGIN
    answer := 'undeclared';
    SELECT * INTO q FROM concord_queue r WHERE r.name = p_queue;
    IF NOT FOUND THEN RETURN; END IF;
    v_said := concord_queue_told(q.id, p_op, v_now);
    -- A retry gets those messages of the first call that it still holds.
    IF v_said IS NOT NULL THEN
        answer := 'ok';
        look_us := 60000000;
        SELECT string_agg(concat_ws(E'\n', m.seq, m.message, m.attempts, m.priority, m.published_us,
                m.expires_us, m.suspect::int, m.grp, m.source, m.error, m.headers, m.body),
            E'\n' ORDER BY m.seq) INTO taken
        FROM concord_queue_message m WHERE m.seq + 0 = ANY (string_to_array(v_said, ' ')::bigint[])
            AND m.taken_by > '' AND m.taken_by = p_op AND m.queue_id + 0 = q.id;
        RETURN;
    END IF;
    FOR pass IN 1..2 LOOP
        -- The spans and the messages come from one snapshot. Otherwise a message that commits in
        -- between could be overtaken by a later one of its publisher.
        SELECT s.spans, s.needs_merge, s.is_behind, picked.row_ids, picked.sort
        INTO v_spans, v_needs_merge, v_is_behind, v_rows, v_first
        FROM (SELECT a.*, pass = 1 AND concord_queue_is_behind(q.id, a.spans, v_now) AS is_behind
            FROM concord_queue_spans(q.id) a OFFSET 0) s,
        LATERAL (SELECT array_agg(t.ctid) AS row_ids, min(t.sort) AS sort FROM (
            -- More may have expired than one call deletes, so up to 100 are skipped. Only the rows
            -- that the outer query reads are locked.
            SELECT f.ctid, f.sort FROM (
                SELECT r.* FROM concord_queue_bounds(s.spans * concord_queue_lanes(
                    concord_queue_lane('ready'), concord_queue_lane('last_ready'))) b,
                LATERAL (
                    SELECT m.ctid, m.sort, m.expires_us FROM concord_queue_message m
                    WHERE m.queue_id = q.id AND m.stage = 0 AND m.sort = b.lane - 1
                        AND m.seq >= b.low AND m.seq < b.high
                    ORDER BY m.seq LIMIT p_count + 100 FOR UPDATE SKIP LOCKED) r
                WHERE NOT s.is_behind AND NOT q.consuming_paused LIMIT p_count + 100) f
            WHERE f.expires_us = 0 OR f.expires_us > v_now LIMIT p_count) t) picked;
        EXIT WHEN NOT v_is_behind;
        IF NOT concord_queue_bring_on(q, p_node, p_op, v_now, p_max_attempts, p_dead) THEN
            RETURN;
        END IF;
    END LOOP;
    answer := 'ok';
    IF v_needs_merge THEN PERFORM concord_queue_merge(q.id); END IF;
    IF v_rows IS NULL THEN
        look_us := 0;
        -- A live message may be behind the remaining expired ones, so the caller polls again at
        -- once.
        IF NOT q.consuming_paused AND
            concord_queue_first(q.id, v_spans, concord_queue_lane('expiring'), v_now) IS NOT NULL
        THEN
            RETURN;
        END IF;
        look_us := concord_queue_wait(q.id, p_op, p_channel, p_stay_us, v_now);
        -- Poll earlier if a delay or a lease ends.
        look_us := greatest(0, least(look_us,
            concord_queue_first(q.id, v_spans, concord_queue_lane('delayed'), v_now + look_us)
                - concord_now_us(),
            concord_queue_first(q.id, v_spans, concord_queue_lane('in_flight'), v_now + look_us)
                - concord_now_us()));
        RETURN;
    END IF;
    -- A suspect is delivered alone.
    IF v_first < 0 THEN v_rows := v_rows[1:1]; END IF;
    -- The lease starts now, not before this call waited for locks.
    v_now := concord_now_us();
    look_us := 0;
    WITH mine AS (
        UPDATE concord_queue_message m SET stage = 4, sort = v_now + p_visibility_us,
            attempts = m.attempts + 1, taken_by = p_op
        WHERE m.ctid = ANY (v_rows)
        RETURNING m.message, m.attempts, m.seq, m.priority,
            concat_ws(E'\n', m.seq, m.message, m.attempts, m.priority, m.published_us,
                m.expires_us, m.suspect::int, m.grp, m.source, m.error, m.headers, m.body) AS lines)
    SELECT string_agg(t.lines, E'\n'), string_agg(t.seq::text, ' '), array_agg(t.message),
        array_agg(t.attempts)
    INTO taken, v_said, v_ids, v_attempts
    FROM (SELECT * FROM mine ORDER BY priority DESC, seq) t;
    PERFORM concord_queue_record(p_node, p_queue, q.id, p_op, v_said, v_now, p_kept_ms,
        'message.taken', jsonb_build_object('op', p_op, 'ids', v_ids, 'attempts', v_attempts,
        'until', v_now + p_visibility_us), 0, cardinality(v_ids), 0);
    DELETE FROM concord_queue_waiter w WHERE w.queue_id = q.id AND w.op = p_op;
END $$;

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
