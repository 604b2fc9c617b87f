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

CREATE OR REPLACE FUNCTION concord_queue_append(
    p_node text, p_queue text, p_op text, p_kept_ms bigint, p_wakes boolean, p_id text,
    p_headers text, p_body text, p_priority int, p_data jsonb
) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    v_id bigint;
    v_is_paused boolean;
    v_now bigint := concord_now_us();
    v_seq bigint := nextval('concord_queue_seq');
    v_sort bigint := 9 - p_priority;
    v_position bigint := concord_queue_position(v_sort + 1, v_seq);
    v_ignored text;  -- An assignment is cheaper than PERFORM, which runs a query.
BEGIN
    SELECT q.id, q.publishing_paused INTO v_id, v_is_paused
    FROM concord_queue q WHERE q.name = p_queue;
    IF NOT FOUND THEN RETURN 'undeclared'; END IF;
    IF v_is_paused THEN
        -- A pause rejects neither the messages of a hold, nor the retry of an earlier call.
        IF current_setting('concord.held_op', true) IS DISTINCT FROM p_op THEN
            RETURN coalesce(concord_queue_told(v_id, p_op, v_now), 'paused');
        END IF;
    END IF;
    IF p_kept_ms > 0 THEN
        INSERT INTO concord_queue_answer (queue_id, op, said, until_us)
        VALUES (v_id, p_op, 'ok', v_now + p_kept_ms * 1000) ON CONFLICT DO NOTHING;
        IF NOT FOUND THEN RETURN 'ok'; END IF;
    END IF;
    INSERT INTO concord_event_row (kind, object, name, version, node, data)
    VALUES ('message.published', 'queue',
        format('%s %s %s.%s', split_part(p_node, ' ', 1), p_queue, v_now, v_seq), 1,
        split_part(p_node, ' ', 2), p_data);
    INSERT INTO concord_queue_tally (queue_id, published) VALUES (v_id, 1);
    -- The trigger would write the same row, but its aggregates cost a quarter of the call.
    INSERT INTO concord_queue_depth (queue_id, ready, delayed, grouped, in_flight, spans)
    VALUES (v_id, 1, 0, 0, 0, int8multirange(int8range(v_position, v_position + 64)));
    v_ignored := set_config('concord.is_counted', 'on', true);
    INSERT INTO concord_queue_message (queue_id, stage, sort, seq, message, body, headers,
        priority, grp, published_us, due_us, expires_us, attempts, taken_by, suspect, source, error)
    VALUES (v_id, 0, v_sort, v_seq, p_id, p_body, p_headers, p_priority, '', v_now, 0, 0, 0,
        '', false, '', '');
    v_ignored := set_config('concord.is_counted', '', true);
    IF p_wakes THEN PERFORM concord_queue_wake(v_id, 1); END IF;
    RETURN 'ok';
END $$;

CREATE OR REPLACE FUNCTION concord_task_create(p_row jsonb) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO concord_task (id, call, status, enqueued_at, forget_at, workers, errors,
        receipt, is_last)
    VALUES (p_row ->> 0, p_row -> 1, 'READY', (p_row ->> 2)::timestamptz,
        (p_row ->> 3)::timestamptz, '[]', '[]', '', false)
    ON CONFLICT DO NOTHING;
    RETURN FOUND;
END $$;

CREATE OR REPLACE FUNCTION concord_task_enqueue(
    p_node text, p_queue text, p_op text, p_kept_ms bigint, p_wakes boolean, p_id text,
    p_headers text, p_body text, p_priority int, p_data jsonb, p_row jsonb
) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    v_result text;
BEGIN
    -- This also waits for a concurrent duplicate of the call.
    IF NOT concord_task_create(p_row) THEN RETURN 'ok'; END IF;
    v_result := concord_queue_append(
        p_node, p_queue, p_op, p_kept_ms, p_wakes, p_id, p_headers, p_body, p_priority, p_data);
    IF v_result <> 'ok' THEN DELETE FROM concord_task t WHERE t.id = p_id; END IF;
    RETURN v_result;
END $$;

CREATE OR REPLACE FUNCTION concord_task_insert(p_published text, p_row jsonb)
RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    IF p_published = 'ok' THEN PERFORM concord_task_create(p_row); END IF;
    RETURN p_published;
END $$;
