-- Functions that only earlier releases call.
-- ../functions.sql has the overview, and explains the stages and names.


-- Run concord_queue_bulk_step on all messages.
-- Called by processes of earlier releases.
CREATE OR REPLACE FUNCTION concord_queue_sweep(
    p_node text, p_queue text, p_op text, p_kept_ms bigint, p_limit int, p_last bigint,
    p_died_in text, p_said jsonb, p_to text, p_bound int, p_wait_ms int
) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN concord_queue_bulk_step(p_node, p_queue, p_op, p_kept_ms, p_limit, p_last, p_died_in,
        p_said, p_to, p_bound, p_wait_ms, NULL);
END $$;


-- Publish one plain message, as concord_queue_append does. Returns 'ok', or 'other' if it has
-- changed nothing and the caller must use concord_queue_publish.
-- Only processes of Concord 0.6.0 and earlier call it.
CREATE OR REPLACE FUNCTION concord_queue_put(
    p_node text, p_queue text, p_op text, p_kept_ms bigint, p_id text, p_headers text, p_body text,
    p_priority int, p_data jsonb
) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    v_id bigint;
    v_now bigint;
    v_seq bigint;
BEGIN
    SELECT q.id, concord_now_us(), nextval('concord_queue_seq') INTO v_id, v_now, v_seq
    FROM concord_queue q WHERE q.name = p_queue AND NOT q.publishing_paused;
    IF NOT FOUND THEN RETURN 'other'; END IF;
    IF p_kept_ms > 0 THEN
        INSERT INTO concord_queue_answer (queue_id, op, said, until_us)
        VALUES (v_id, p_op, 'ok', v_now + p_kept_ms * 1000) ON CONFLICT DO NOTHING;
        IF NOT FOUND THEN RETURN 'other'; END IF;
    END IF;
    INSERT INTO concord_event_row (kind, object, name, version, at, node, actor, data)
    VALUES ('message.published', 'queue',
        format('%s %s %s.%s', split_part(p_node, ' ', 1), p_queue, v_now, v_seq), 1,
        clock_timestamp(), split_part(p_node, ' ', 2), '', p_data);
    INSERT INTO concord_queue_tally (queue_id, published) VALUES (v_id, 1);
    INSERT INTO concord_queue_message (queue_id, stage, sort, seq, message, body, headers,
        priority, grp, published_us, due_us, expires_us, attempts, taken_by, suspect, source, error)
    VALUES (v_id, 0, 9 - p_priority, v_seq, p_id, p_body, p_headers, p_priority, '', v_now, 0, 0, 0,
        '', false, '', '');
    IF p_kept_ms > 0 THEN PERFORM concord_queue_wake(v_id, 1); END IF;
    RETURN 'ok';
END $$;
