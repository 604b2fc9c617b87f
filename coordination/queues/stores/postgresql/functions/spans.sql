-- Lanes and spans, which limit the scans of messages.
-- ../functions.sql has the overview, and explains the stages and names.
--
-- A lane is one ordered part of an index of a queue's messages:
--   0 to 10  ready      one lane for each sort, numbered sort + 1, by seq
--   11       arrived    newly arrived in a group, by seq
--   12       delayed    by due time
--   13       in_flight  by the end of the lease
--   14       expiring   not in flight, by expiry
--   15       grouped    in a group and in any stage, by seq
-- A position is a lane and a value in one number, and a span is a range of positions in one lane.
--
-- In any snapshot, the spans of a queue's rows of counts cover all its messages: the statement that
-- writes a message adds its spans, through the trigger or in concord_queue_append, and a merge
-- trims only what it sees to be empty.
-- Scans stay inside the spans, so they skip the messages that left before the last merge.


-- Return the number of a lane. The ready lanes run from 'ready' to 'last_ready'. The planner
-- replaces a call by its result, so a name costs nothing once a session has planned the statement.
CREATE OR REPLACE FUNCTION concord_queue_lane(p_name text) RETURNS int LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE p_name WHEN 'ready' THEN 0 WHEN 'last_ready' THEN 10 WHEN 'arrived' THEN 11
        WHEN 'delayed' THEN 12 WHEN 'in_flight' THEN 13 WHEN 'expiring' THEN 14
        WHEN 'grouped' THEN 15 END
$$;


-- Return the position of a value. The greatest value is later than the year 9999, and NULL means
-- it.
CREATE OR REPLACE FUNCTION concord_queue_position(p_lane bigint, p_value bigint) RETURNS bigint
LANGUAGE sql IMMUTABLE AS $$
    SELECT (p_lane << 59) + least(p_value, 1::bigint << 58)
$$;


-- Return the lane of a position.
CREATE OR REPLACE FUNCTION concord_queue_lane_of(p_position bigint) RETURNS bigint
LANGUAGE sql IMMUTABLE AS $$
    SELECT p_position >> 59
$$;


-- Return the value of a position.
CREATE OR REPLACE FUNCTION concord_queue_value_of(p_position bigint) RETURNS bigint
LANGUAGE sql IMMUTABLE AS $$
    SELECT p_position & ((1::bigint << 59) - 1)
$$;


-- Return the spans that cover the lanes p_first to p_last completely.
CREATE OR REPLACE FUNCTION concord_queue_lanes(p_first int, p_last int) RETURNS int8multirange
LANGUAGE sql IMMUTABLE AS $$
    SELECT range_agg(int8range(concord_queue_position(lane, 0), concord_queue_position(lane, NULL)))
    FROM generate_series(p_first, p_last) lane
$$;


-- Return the spans that cover every possible message.
CREATE OR REPLACE FUNCTION concord_queue_all_lanes() RETURNS int8multirange
LANGUAGE sql IMMUTABLE AS $$
    SELECT concord_queue_lanes(concord_queue_lane('ready'), concord_queue_lane('grouped'))
$$;


-- Return few spans that cover these messages, each given as [stage, sort, seq, expires_us, length
-- of the group's name].
-- Called by concord_queue_track_depth.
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
            -- The margin joins the spans of successive messages, whose seqs have gaps.
            v_spans := array_append(v_spans, int8range(v_position, v_position + 64));
        END LOOP;
    END LOOP;
    IF cardinality(v_spans) <= 32 THEN RETURN int8multirange(VARIADIC v_spans); END IF;
    -- Every reader pays for each span, so a lane with many gets a single one.
    RETURN int8multirange(VARIADIC v_spans) + int8multirange(VARIADIC ARRAY(
        SELECT int8range(min(lower(span)), max(upper(span)))
        FROM unnest(int8multirange(VARIADIC v_spans)) span
        GROUP BY concord_queue_lane_of(lower(span)) HAVING count(*) > 8));
END $$;


-- Return a queue's spans, and whether so much has changed since the checkpoint that a merge pays.
-- Without a checkpoint, or with too many spans, it returns whole lanes.
-- Called by the functions that scan messages.
CREATE OR REPLACE FUNCTION concord_queue_spans(
    p_id bigint, OUT spans int8multirange, OUT needs_merge boolean
) LANGUAGE plpgsql STABLE AS $$
DECLARE
    v_is_complete boolean;
    v_index oid := to_regclass('concord_queue_depth_writer');
    v_reads_before bigint := pg_stat_get_xact_tuples_returned(v_index);
BEGIN
    -- A span costs a reader about as much as ten messages that have left.
    SELECT coalesce(range_agg(r.span) FILTER (WHERE r.has_checkpoint), '{}'),
        bool_or(r.has_checkpoint) AND count(*) < concord_queue_rows_max(),
        sum(10 + r.messages) FILTER (WHERE NOT r.merged) > 500
    INTO spans, v_is_complete, needs_merge
    FROM (SELECT d.has_checkpoint, d.merged,
            (abs(d.ready) + abs(d.delayed) + abs(d.grouped))::int AS messages,
            -- The second set keeps the rows that have no spans.
            unnest(d.spans) AS span, generate_series(1, 1)
        FROM concord_queue_depth_rows(p_id) d LIMIT concord_queue_rows_max()) r;
    IF v_is_complete IS NOT TRUE THEN
        spans := concord_queue_all_lanes();
        needs_merge := true;
    ELSIF pg_stat_get_xact_tuples_returned(v_index) - v_reads_before > concord_queue_rows_max() THEN
        -- A new checkpoint lets readers skip the rows of a large open or aborted transaction.
        needs_merge := true;
    END IF;
END $$;


-- Return the lowest value that a message has in a lane within p_spans, or NULL. Values above
-- p_until are ignored.
-- Called by the functions that scan messages, to find where to start.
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


-- Return the lane and the values of each span, in ascending order. `high` is excluded.
CREATE OR REPLACE FUNCTION concord_queue_bounds(p_spans int8multirange)
RETURNS TABLE (lane bigint, low bigint, high bigint) LANGUAGE sql IMMUTABLE AS $$
    SELECT concord_queue_lane_of(lower(span)), concord_queue_value_of(lower(span)),
        concord_queue_value_of(upper(span))
    FROM unnest(p_spans) span
$$;


-- Return few spans that cover the messages within p_spans. In each lane, the first three messages
-- get their own spans, and the rest are joined except across their three widest gaps. An old
-- message is thus not joined to the new ones across all that left in between.
-- Called by concord_queue_merge and concord_queue_free.
CREATE OR REPLACE FUNCTION concord_queue_trim(p_id bigint, p_spans int8multirange)
RETURNS int8multirange LANGUAGE plpgsql STABLE AS $$
DECLARE
    v_trimmed int8multirange := '{}';
    v_lane bigint;
    v_rest int8multirange;
    v_first bigint;
    v_joined int8multirange;
BEGIN
    <<lanes>>
    FOR v_lane, v_rest IN
        SELECT concord_queue_lane_of(lower(span)), range_agg(span) FROM unnest(p_spans) span
        GROUP BY 1
    LOOP
        FOR kept IN 1..3 LOOP
            v_first := concord_queue_first(p_id, v_rest, v_lane, NULL);
            CONTINUE lanes WHEN v_first IS NULL;
            v_first := concord_queue_position(v_lane, v_first);
            v_trimmed := v_trimmed + int8multirange(int8range(v_first, v_first + 64));
            v_rest := v_rest * int8multirange(int8range(v_first + 64, NULL));
        END LOOP;
        v_joined := int8multirange(range_merge(v_rest));
        v_trimmed := v_trimmed + v_joined - int8multirange(VARIADIC ARRAY(
            SELECT gap FROM unnest(v_joined - v_rest) gap
            ORDER BY upper(gap) - lower(gap) DESC LIMIT 3));
    END LOOP;
    RETURN v_trimmed;
END $$;
