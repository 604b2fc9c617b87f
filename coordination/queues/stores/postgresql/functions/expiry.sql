-- Expired leases and messages, finished delays, and dead letters.
-- ../functions.sql has the overview, and explains the stages and names.


-- Return whether concord_queue_bring_on has anything to do.
-- Called by concord_queue_reserve.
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


-- Bring a queue up to date: handle a bounded number of expired leases, expired messages, finished
-- delays and new messages of groups. Returns false if a message must be dead-lettered but the queue
-- p_dead is not declared.
-- Called by concord_queue_reserve.
CREATE OR REPLACE FUNCTION concord_queue_bring_on(
    q concord_queue, p_node text, p_op text, p_now bigint, p_max_attempts int, p_dead text
) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    v_rows tid[];
    v_ids text[];
    v_groups text[] := '{}';
    v_more text[];
    v_seqs bigint[];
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

    -- A due message goes behind the ready ones. In its old position, it could starve them.
    v_rows := ARRAY(SELECT m.ctid FROM concord_queue_message m
        WHERE m.queue_id = q.id AND m.stage = 1 AND m.sort BETWEEN v_due AND p_now
        ORDER BY m.sort, m.seq LIMIT 1000 FOR UPDATE SKIP LOCKED);
    IF v_rows <> '{}' THEN
        v_seqs := ARRAY(SELECT nextval('concord_queue_seq') FROM unnest(v_rows));
        UPDATE concord_queue_message m SET stage = 0, sort = 9 - m.priority,
            seq = v_seqs[array_position(v_rows, m.ctid)],
            due_us = -concord_queue_arrival_seq(m.seq, m.due_us)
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


-- Return the seq with which a message arrived in its queue; see `due_us` in ../../tables.py.
-- Called by concord_queue_bring_on and concord_queue_bulk_step.
CREATE OR REPLACE FUNCTION concord_queue_arrival_seq(p_seq bigint, p_due_us bigint) RETURNS bigint
LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN p_due_us < 0 THEN -p_due_us ELSE p_seq END
$$;


-- Delete up to 1,000 expired messages that are not in flight, and return their groups. Messages of
-- groups are included only with p_groups, which requires the group lock.
-- Called by concord_queue_bring_on and concord_queue_publish.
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


-- Dead-letter ("bury") messages: move the locked rows p_rows from the queue p_queue (id p_from) to
-- the end of the queue p_dead (id p_to). p_more is extra event data.
-- Called by concord_queue_settle and concord_queue_bring_on.
CREATE OR REPLACE FUNCTION concord_queue_bury(
    p_rows tid[], p_node text, p_op text, p_from bigint, p_queue text, p_to bigint, p_dead text,
    p_error text, p_more jsonb
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_ids text[];
BEGIN
    WITH died AS (
        UPDATE concord_queue_message m SET queue_id = p_to,
            stage = CASE WHEN m.grp > '' THEN 2 ELSE 0 END,
            sort = CASE WHEN m.grp > '' THEN 0 ELSE 9 - m.priority END,
            seq = nextval('concord_queue_seq'), attempts = 0, taken_by = '', suspect = false,
            due_us = 0, expires_us = 0, source = p_queue, error = p_error
        WHERE m.ctid = ANY (p_rows) RETURNING m.seq, m.message
    ) SELECT array_agg(d.message ORDER BY d.seq) INTO v_ids FROM died d;
    INSERT INTO concord_queue_tally (queue_id, dead) VALUES (p_from, cardinality(v_ids));
    INSERT INTO concord_queue_tally (queue_id, moved_in) VALUES (p_to, cardinality(v_ids));
    PERFORM concord_queue_tell(p_node, p_queue, p_op, 'message.died', v_ids,
        p_more || jsonb_build_object('error', p_error, 'to', p_dead));
    PERFORM concord_queue_tell(p_node, p_dead, p_op, 'message.buried', v_ids,
        jsonb_build_object('source', p_queue));
    PERFORM concord_queue_wake(p_to, cardinality(v_ids));
    -- For the log of the caller of concord_queue_reserve, whose result has no column for them.
    IF p_more ? 'lapsed' THEN
        PERFORM set_config('concord.lapsed', array_to_string(p_op || v_ids, ' '), true);
    END IF;
END $$;
