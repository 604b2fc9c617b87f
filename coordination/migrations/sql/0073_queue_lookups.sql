-- queues/stores/postgresql/functions.sql explains these functions.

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
                AND m.stage + 0 < 4 AND m.queue_id + 0 = q.id AND m.seq + 0 <= v_last
                AND m.message = p_only ->> m.seq::text
            ORDER BY m.seq LIMIT v_limit FOR UPDATE SKIP LOCKED);
    ELSIF v_redriven THEN
        v_rows := ARRAY(SELECT m.ctid FROM concord_queue_message m
            WHERE m.queue_id + 0 = q.id AND m.source = p_died_in AND m.source > ''
                AND m.taken_by = '' AND m.seq <= v_last
            ORDER BY m.seq LIMIT v_limit FOR UPDATE SKIP LOCKED);
    ELSE
        v_rows := ARRAY(SELECT m.ctid FROM concord_queue_message m
            WHERE m.queue_id = q.id AND m.stage < 4 AND m.seq <= v_last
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

CREATE OR REPLACE FUNCTION concord_queue_pick(
    p_node text, p_queue text, p_op text, p_kept_ms bigint, p_message text, p_died_in text,
    p_said jsonb, p_to text, p_bound int
) RETURNS text LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    q concord_queue;
    m concord_queue_message;
    v_to bigint;
    v_now bigint := concord_now_us();
    v_answer text;
    v_ids text[] := ARRAY[p_message];
    v_redriven boolean := p_died_in <> '';
BEGIN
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
        IF concord_queue_claim(v_to, p_bound, 1, 1, v_now + 500000) = 0 THEN RETURN 'full'; END IF;
    END IF;
    SELECT * INTO m FROM concord_queue_message x
        WHERE x.message = p_message AND x.stage + 0 < 4 AND x.queue_id + 0 = q.id
            AND (NOT v_redriven OR x.source = p_died_in)
        LIMIT 1 FOR UPDATE SKIP LOCKED;
    IF FOUND THEN
        IF p_to = '' THEN
            DELETE FROM concord_queue_message x WHERE x.queue_id = m.queue_id
                AND x.stage = m.stage AND x.sort = m.sort AND x.seq = m.seq;
            INSERT INTO concord_queue_tally (queue_id, purged) VALUES (q.id, 1);
            PERFORM concord_queue_tell(p_node, p_queue, p_op, 'message.purged', v_ids,
                jsonb_build_object('said', p_said));
        ELSE
            UPDATE concord_queue_message x SET queue_id = v_to,
                stage = CASE WHEN x.grp > '' THEN 2 ELSE 0 END,
                sort = CASE WHEN x.grp > '' THEN 0 ELSE 9 - x.priority END,
                seq = nextval('concord_queue_seq'), attempts = 0, suspect = false, due_us = 0,
                source = CASE WHEN v_redriven THEN '' ELSE x.source END
            WHERE x.queue_id = m.queue_id
                AND x.stage = m.stage AND x.sort = m.sort AND x.seq = m.seq;
            INSERT INTO concord_queue_tally (queue_id, moved_out) VALUES (q.id, 1);
            INSERT INTO concord_queue_tally (queue_id, redriven, moved_in)
                VALUES (v_to, v_redriven::int, (NOT v_redriven)::int);
            PERFORM concord_queue_tell(p_node, p_queue, p_op, 'message.moved', v_ids,
                jsonb_build_object('said', p_said, 'to', p_to));
            PERFORM concord_queue_tell(p_node, p_to, p_op,
                CASE WHEN v_redriven THEN 'message.redriven' ELSE 'message.arrived' END, v_ids,
                jsonb_build_object('said', p_said, 'source', p_queue));
            PERFORM concord_queue_wake(v_to, 1);
        END IF;
        PERFORM concord_queue_wake(q.id, concord_queue_free(q.id, ARRAY[m.grp], v_now));
        v_answer := '1';
    ELSE
        v_answer := '0';
    END IF;
    PERFORM concord_queue_remember(q.id, p_op, v_answer, v_now, p_kept_ms);
    RETURN v_answer;
END $$;
