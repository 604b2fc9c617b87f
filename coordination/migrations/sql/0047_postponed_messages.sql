-- A released message can be delayed. Earlier releases pass no delay with a release.
CREATE OR REPLACE FUNCTION concord_queue_settle(
    p_node text, p_queue text, p_op text, p_kept_ms bigint, p_dead text, p_receipts text,
    p_seqs text, p_ids text, p_verbs text, p_delays text, p_errors text
) RETURNS text LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    q concord_queue;
    m concord_queue_message;
    v_now bigint := concord_now_us();
    v_receipts text[] := string_to_array(p_receipts, E'\n');
    v_seqs bigint[] := string_to_array(p_seqs, E'\n')::bigint[];
    v_verbs text[] := string_to_array(p_verbs, E'\n');
    v_delays bigint[] := string_to_array(p_delays, E'\n')::bigint[];
    v_errors text[] := string_to_array(p_errors, E'\n');
    v_answer text;
    v_dead bigint;
    v_index int;
    v_good int[] := '{}';
    v_acked text[] := '{}';
    v_retried text[] := '{}';
    v_retried_of text[] := '{}';
    v_dues bigint[] := '{}';
    v_released text[] := '{}';
    v_groups text[] := '{}';
    v_ids text[];
    v_freed int;
    v_row tid;
    v_digits text[] := array_fill('0'::text, ARRAY[cardinality(v_seqs)]);
BEGIN
    SELECT * INTO q FROM concord_queue r WHERE r.name = p_queue;
    IF NOT FOUND THEN RETURN 'undeclared'; END IF;
    IF p_dead <> '' THEN
        SELECT r.id INTO v_dead FROM concord_queue r WHERE r.name = p_dead;
        IF NOT FOUND THEN RETURN 'undeclared'; END IF;
    END IF;
    v_answer := concord_queue_told(q.id, p_op, v_now);
    IF v_answer IS NOT NULL THEN RETURN v_answer; END IF;

    -- The common case takes one statement.
    IF p_verbs = '' THEN
        WITH gone AS (
            DELETE FROM concord_queue_message t WHERE t.seq + 0 = ANY (v_seqs)
                AND t.taken_by > '' AND t.queue_id + 0 = q.id
                AND v_receipts[array_position(v_seqs, t.seq)]
                    = concat_ws('.', t.attempts, t.taken_by, t.seq, t.message)
            RETURNING array_position(v_seqs, t.seq) AS n, t.message, t.grp)
        SELECT coalesce(array_agg(g.n), '{}'), coalesce(array_agg(g.message), '{}'),
            coalesce(array_agg(g.grp), '{}')
        INTO v_good, v_acked, v_groups FROM gone g;
    ELSE
        FOR m IN SELECT * FROM concord_queue_message t WHERE t.seq + 0 = ANY (v_seqs)
            AND t.taken_by > '' AND t.queue_id + 0 = q.id ORDER BY t.seq FOR UPDATE LOOP
            v_index := array_position(v_receipts,
                concat_ws('.', m.attempts, m.taken_by, m.seq, m.message));
            CONTINUE WHEN v_index IS NULL;
            v_good := v_good || v_index;
            CASE
            WHEN v_verbs[v_index] = 'ack' THEN
                DELETE FROM concord_queue_message t WHERE t.queue_id = q.id AND t.stage = 4
                    AND t.sort = m.sort AND t.seq = m.seq;
                v_acked := v_acked || m.message;
                v_groups := v_groups || m.grp;
            WHEN v_verbs[v_index] = 'dead' AND p_dead <> '' THEN
                SELECT t.ctid INTO v_row FROM concord_queue_message t WHERE t.queue_id = q.id
                    AND t.stage = 4 AND t.sort = m.sort AND t.seq = m.seq;
                PERFORM concord_queue_bury(ARRAY[v_row], p_node, p_op, q.id, p_queue, v_dead,
                    p_dead, v_errors[v_index], '{}');
                v_groups := v_groups || m.grp;
            WHEN v_verbs[v_index] = 'release' THEN
                -- The message was not processed, so the attempt does not count and a suspect stays
                -- one.
                UPDATE concord_queue_message t SET attempts = t.attempts - 1, taken_by = '',
                    stage = CASE WHEN v_delays[v_index] > 0 THEN 1 ELSE 0 END,
                    sort = CASE WHEN v_delays[v_index] > 0 THEN v_now + v_delays[v_index]
                        WHEN t.suspect THEN -1 ELSE 9 - t.priority END
                WHERE t.queue_id = q.id AND t.stage = 4 AND t.sort = m.sort AND t.seq = m.seq;
                v_released := v_released || m.message;
            ELSE
                UPDATE concord_queue_message t SET
                    stage = CASE WHEN v_delays[v_index] > 0 THEN 1 ELSE 0 END,
                    sort = CASE WHEN v_delays[v_index] > 0 THEN v_now + v_delays[v_index]
                        ELSE 9 - t.priority END,
                    taken_by = '', suspect = false, error = v_errors[v_index]
                WHERE t.queue_id = q.id AND t.stage = 4 AND t.sort = m.sort AND t.seq = m.seq;
                v_retried := v_retried || m.message;
                v_retried_of := v_retried_of || v_errors[v_index];
                v_dues := v_dues
                    || CASE WHEN v_delays[v_index] > 0 THEN v_now + v_delays[v_index] ELSE 0 END;
            END CASE;
        END LOOP;
    END IF;

    FOREACH v_index IN ARRAY v_good LOOP
        v_digits[v_index] := '1';
    END LOOP;
    v_answer := array_to_string(v_digits, '');
    IF v_acked <> '{}' THEN
        PERFORM concord_queue_record(p_node, p_queue, q.id, p_op, v_answer, v_now, p_kept_ms,
            'message.acked', jsonb_build_object('op', p_op, 'ids', v_acked), 0, 0,
            cardinality(v_acked));
    ELSE
        PERFORM concord_queue_remember(q.id, p_op, v_answer, v_now, p_kept_ms);
    END IF;
    IF v_retried <> '{}' THEN
        PERFORM concord_queue_tell(p_node, p_queue, p_op, 'message.retried', v_retried,
            jsonb_build_object('errors', v_retried_of, 'dues', v_dues));
    END IF;
    IF v_released <> '{}' THEN
        PERFORM concord_queue_tell(p_node, p_queue, p_op, 'message.released', v_released, '{}');
    END IF;
    IF cardinality(v_good) < cardinality(v_digits) THEN
        SELECT array_agg(x.id ORDER BY x.n) INTO v_ids
        FROM unnest(v_digits, string_to_array(p_ids, E'\n')) WITH ORDINALITY x (digit, id, n)
        WHERE x.digit = '0';
        PERFORM concord_queue_tell(p_node, p_queue, p_op, 'message.refused', v_ids, '{}');
    END IF;
    v_freed := cardinality(v_retried || v_released);
    IF array_to_string(v_groups, '') <> '' THEN
        PERFORM concord_queue_lock('group', q.id);
        v_freed := v_freed + concord_queue_free(q.id, v_groups, v_now);
    END IF;
    -- A delayed retry counts too, because a waiter must learn when to poll again.
    IF v_freed > 0 THEN PERFORM concord_queue_wake(q.id, v_freed); END IF;
    RETURN v_answer;
END $$;
