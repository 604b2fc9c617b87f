CREATE OR REPLACE FUNCTION concord_queue_arrival_seq(p_seq bigint, p_due_us bigint) RETURNS bigint
LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN p_due_us < 0 THEN -p_due_us ELSE p_seq END
$$;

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

CREATE OR REPLACE FUNCTION concord_queue_bulk_step(
    p_node text, p_queue text, p_op text, p_kept_ms bigint, p_limit int, p_last bigint,
    p_died_in text, p_said jsonb, p_to text, p_bound int, p_wait_ms int, p_only jsonb
) RETURNS text LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    q concord_queue;
    v_to bigint;
    v_now bigint := concord_now_us();
    v_last bigint := p_last;
    v_limit int := p_limit;
    v_claimed int;
    v_answer text;
    v_rows tid[];
    v_ids text[] := '{}';
    v_groups text[];
    v_redriven boolean := p_died_in <> '';
BEGIN
    PERFORM set_config('lock_timeout', p_wait_ms::text, true);
    SELECT * INTO q FROM concord_queue r WHERE r.name = p_queue;
    IF NOT FOUND THEN RETURN 'undeclared'; END IF;
    IF p_to <> '' THEN
        SELECT r.id INTO v_to FROM concord_queue r WHERE r.name = p_to;
        IF NOT FOUND THEN RETURN 'undeclared'; END IF;
    END IF;
    v_answer := concord_queue_told(q.id, p_op, v_now);
    IF v_answer IS NOT NULL THEN RETURN v_answer; END IF;
    PERFORM concord_queue_lock('group', q.id);
    IF p_to <> '' AND p_bound IS NOT NULL THEN
        v_limit := least(p_limit,
            p_bound - concord_queue_held(v_to) + concord_queue_expired(v_to, v_now));
        IF v_limit <= 0 THEN RETURN 'full'; END IF;
    END IF;
    IF v_last IS NULL THEN v_last := pg_sequence_last_value('concord_queue_seq'); END IF;
    IF p_only IS NOT NULL THEN
        v_rows := ARRAY(SELECT m.ctid FROM concord_queue_message m
            WHERE m.message = ANY (ARRAY(SELECT k.value FROM jsonb_each_text(p_only) k))
                AND m.stage + 0 < 4 AND m.queue_id + 0 = q.id
                AND concord_queue_arrival_seq(m.seq, m.due_us) <= v_last
                AND m.message IN (p_only ->> concord_queue_arrival_seq(m.seq, m.due_us)::text,
                    p_only ->> m.seq::text)  -- as 0.5 and earlier list it
            ORDER BY concord_queue_arrival_seq(m.seq, m.due_us)
            LIMIT v_limit FOR UPDATE SKIP LOCKED);
    ELSIF v_redriven THEN
        v_rows := ARRAY(SELECT m.ctid FROM concord_queue_message m
            WHERE m.queue_id + 0 = q.id AND m.source = p_died_in AND m.source > ''
                AND m.taken_by = '' AND concord_queue_arrival_seq(m.seq, m.due_us) <= v_last
            ORDER BY m.seq LIMIT v_limit FOR UPDATE SKIP LOCKED);
        -- After a delay, a group's first message has a higher seq than the rest. It must go first.
        v_rows := v_rows || ARRAY(SELECT head.ctid FROM (
                SELECT DISTINCT m.grp FROM concord_queue_message m WHERE m.ctid = ANY (v_rows)) g,
            LATERAL (SELECT m.ctid, m.source FROM concord_queue_message m
                WHERE m.queue_id + 0 = q.id AND m.grp = g.grp AND m.grp > '' AND m.stage < 2
                ORDER BY m.stage, m.seq LIMIT 1) head
            WHERE head.source = p_died_in);
        v_rows := ARRAY(SELECT m.ctid FROM concord_queue_message m WHERE m.ctid = ANY (v_rows)
                AND m.taken_by = '' AND concord_queue_arrival_seq(m.seq, m.due_us) <= v_last
            ORDER BY concord_queue_arrival_seq(m.seq, m.due_us)
            LIMIT v_limit FOR UPDATE SKIP LOCKED);
    ELSE
        v_rows := ARRAY(SELECT m.ctid FROM concord_queue_message m
            WHERE m.queue_id = q.id AND m.stage < 4
                AND concord_queue_arrival_seq(m.seq, m.due_us) <= v_last
            ORDER BY m.stage, m.sort, m.seq LIMIT v_limit FOR UPDATE SKIP LOCKED);
    END IF;
    IF v_rows <> '{}' AND p_to <> '' AND p_bound IS NOT NULL THEN
        v_claimed := concord_queue_claim(v_to, p_bound, 1, cardinality(v_rows),
            v_now + p_wait_ms * 1000::bigint);
        IF v_claimed = 0 THEN RETURN 'full'; END IF;
        IF v_claimed < cardinality(v_rows) THEN
            v_limit := v_claimed;
            v_rows := v_rows[1:v_limit];
        END IF;
    END IF;
    IF v_rows <> '{}' THEN
        SELECT array_agg(m.message ORDER BY m.stage, m.sort, m.seq), array_agg(m.grp)
            INTO v_ids, v_groups FROM concord_queue_message m WHERE m.ctid = ANY (v_rows);
        IF p_to = '' THEN
            DELETE FROM concord_queue_message m WHERE m.ctid = ANY (v_rows);
            INSERT INTO concord_queue_tally (queue_id, purged) VALUES (q.id, cardinality(v_ids));
            PERFORM concord_queue_tell(p_node, p_queue, p_op, 'message.purged', v_ids,
                jsonb_build_object('said', p_said));
        ELSE
            -- Assign the new sequence numbers in the order of the source queue.
            WITH numbered AS (
                SELECT n.row, nextval('concord_queue_seq') AS fresh FROM (
                    SELECT m.ctid AS row FROM concord_queue_message m
                    WHERE m.ctid = ANY (v_rows) ORDER BY m.stage, m.sort, m.seq) n)
            UPDATE concord_queue_message m SET queue_id = v_to,
                stage = CASE WHEN m.grp > '' THEN 2 ELSE 0 END,
                sort = CASE WHEN m.grp > '' THEN 0 ELSE 9 - m.priority END,
                seq = n.fresh, attempts = 0, suspect = false, due_us = 0,
                source = CASE WHEN v_redriven THEN '' ELSE m.source END
            FROM numbered n WHERE m.ctid = n.row;
            INSERT INTO concord_queue_tally (queue_id, moved_out)
                VALUES (q.id, cardinality(v_ids));
            INSERT INTO concord_queue_tally (queue_id, redriven, moved_in) VALUES (v_to,
                CASE WHEN v_redriven THEN cardinality(v_ids) ELSE 0 END,
                CASE WHEN v_redriven THEN 0 ELSE cardinality(v_ids) END);
            PERFORM concord_queue_tell(p_node, p_queue, p_op, 'message.moved', v_ids,
                jsonb_build_object('said', p_said, 'to', p_to));
            PERFORM concord_queue_tell(p_node, p_to, p_op,
                CASE WHEN v_redriven THEN 'message.redriven' ELSE 'message.arrived' END, v_ids,
                jsonb_build_object('said', p_said, 'source', p_queue));
            PERFORM concord_queue_wake(v_to, cardinality(v_ids));
        END IF;
        PERFORM concord_queue_wake(q.id, concord_queue_free(q.id, v_groups, v_now));
    END IF;
    v_answer := cardinality(v_ids) || ' '
        || CASE WHEN cardinality(v_ids) < v_limit THEN '' ELSE v_last::text END;
    PERFORM concord_queue_remember(q.id, p_op, v_answer, v_now, p_kept_ms);
    RETURN v_answer;
END $$;
