-- Publishing messages.
-- ../functions.sql has the overview, and explains the stages and names.


-- Add a batch of messages, all or none.
-- Called by QueueStore.publish().
--
--   p_content    a newline and a digest of the request, or ''. It is saved after the result, and
--                reveals an op id that was reused for other messages.
--   p_window_ms  how long a dedup id suppresses duplicates
--   p_wakes      whether to notify waiters. It is false in the caller's transaction, because one
--                that has sent a NOTIFY cannot be prepared.
--   p_delays     each message's delay in microseconds, or 0 to use its time in p_dues
--   p_lasts      each message's lifetime in microseconds, or 0 for no expiry
--   p_wait_ms    how long to wait for the transactions of other publishers
--
-- Returns 'ok', 'paused', 'full', or:
--   as <id> ...  with dedup ids: each message's id, or for a duplicate that of the original
--   blind        the transaction's snapshot may be too old to check max_length
CREATE OR REPLACE FUNCTION concord_queue_publish(
    p_node text, p_queue text, p_op text, p_kept_ms bigint, p_content text, p_bound int,
    p_window_ms bigint, p_wakes boolean, p_ids text, p_headers text, p_bodies text,
    p_priorities text, p_delays text, p_dues text, p_lasts text, p_groups text, p_dedups text,
    p_wait_ms int
) RETURNS text LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off
SET plan_cache_mode = force_generic_plan
-- This clause makes PostgreSQL restore the caller's lock_timeout when the function returns.
SET lock_timeout = 0 AS $$
DECLARE
    q concord_queue;
    v_locked boolean;
    v_groups text[];
    d record;
    v_now bigint := concord_now_us();
    v_ids text[] := string_to_array(p_ids, E'\n');
    v_dedups text[] := string_to_array(p_dedups, E'\n');
    v_firsts text[];
    v_fresh text[] := v_ids;
    v_answer text;
    v_data jsonb;
    v_ignored text;  -- An assignment is cheaper than PERFORM, which runs a query.
BEGIN
    SELECT * INTO q FROM concord_queue r WHERE r.name = p_queue;
    IF NOT FOUND THEN RETURN 'undeclared'; END IF;
    v_answer := concord_queue_told(q.id, p_op, v_now);
    IF v_answer IS NOT NULL THEN RETURN v_answer; END IF;
    -- A pause does not reject the messages of a hold; see concord_queue_consume_hold.
    IF q.publishing_paused AND current_setting('concord.held_op', true) IS DISTINCT FROM p_op THEN
        RETURN 'paused';
    END IF;
    -- Without this limit, the messages could be published after the caller has timed out.
    v_ignored := set_config('lock_timeout', p_wait_ms::text, true);
    IF p_bound IS NOT NULL
        AND current_setting('transaction_isolation') IN ('repeatable read', 'serializable') THEN
        RETURN 'blind';
    END IF;
    -- The caller's transaction would not survive the 40001 of concord_queue_record. An expired
    -- result makes concurrent calls with the caller's op id wait here instead.
    IF p_content <> '' AND NOT p_wakes THEN
        INSERT INTO concord_queue_answer (queue_id, op, said, until_us)
        VALUES (q.id, p_op, '', 0) ON CONFLICT DO NOTHING;
        IF NOT FOUND THEN
            PERFORM FROM concord_queue_answer a
            WHERE a.queue_id = q.id AND a.op = p_op AND a.until_us + 0 <= v_now FOR UPDATE;
            v_answer := concord_queue_told(q.id, p_op, v_now);
            IF v_answer IS NOT NULL THEN RETURN v_answer; END IF;
        END IF;
    END IF;
    v_answer := 'ok';
    IF p_dedups <> '' THEN
        -- Insert the dedup ids in sorted order, so that two calls cannot deadlock.
        FOR d IN SELECT DISTINCT ON (x.dedup) x.dedup, x.id
            FROM unnest(v_dedups, v_ids) WITH ORDINALITY x (dedup, id, n)
            WHERE x.dedup > '' ORDER BY x.dedup, x.n LOOP
            -- ON CONFLICT would lock a live row against other duplicates. This lock only keeps the
            -- clean-up away.
            PERFORM FROM concord_queue_dedup f WHERE f.queue_id = q.id AND f.dedup = d.dedup
                AND f.until_us + 0 > v_now FOR KEY SHARE;
            CONTINUE WHEN FOUND;
            INSERT INTO concord_queue_dedup AS f (queue_id, dedup, message, until_us)
            VALUES (q.id, d.dedup, d.id, v_now + p_window_ms * 1000)
            ON CONFLICT (queue_id, dedup) DO UPDATE SET
                message = excluded.message, until_us = excluded.until_us
                WHERE f.until_us <= v_now;
        END LOOP;
        SELECT array_agg(coalesce(f.message, x.id) ORDER BY x.n),
            array_agg(x.id ORDER BY x.n) FILTER (WHERE coalesce(f.message, x.id) = x.id)
        INTO v_firsts, v_fresh FROM unnest(v_dedups, v_ids) WITH ORDINALITY x (dedup, id, n)
        LEFT JOIN LATERAL (SELECT k.message FROM concord_queue_dedup k
            WHERE k.queue_id = q.id AND k.dedup = x.dedup LIMIT 1) f ON true;
        v_answer := 'as ' || array_to_string(v_firsts, ' ');
    END IF;
    -- v_fresh lists the messages that are not duplicates.
    IF v_fresh IS NULL THEN
        PERFORM concord_queue_remember(q.id, p_op, v_answer || p_content, v_now, p_kept_ms);
        RETURN v_answer;
    END IF;
    IF p_bound IS NOT NULL THEN
        IF concord_queue_claim(q.id, p_bound, cardinality(v_fresh), cardinality(v_fresh),
            v_now + p_wait_ms * 1000::bigint) = 0 THEN
            DELETE FROM concord_queue_dedup f WHERE f.queue_id = q.id AND f.dedup = ANY (v_dedups)
                AND f.message = ANY (v_fresh) AND f.until_us + 0 = v_now + p_window_ms * 1000;
            -- A concurrent duplicate of this call may have taken the last capacity.
            RETURN coalesce(concord_queue_told(q.id, p_op, v_now), 'full');
        END IF;
        -- Expired messages use no capacity, so they must not pile up. The caller's transaction
        -- would keep them locked: it deletes them only at the limit, and never those of groups.
        IF p_wakes OR concord_queue_held(q.id) + cardinality(v_fresh) > p_bound THEN
            v_locked := p_wakes AND concord_queue_try_lock('group', q.id);
            v_groups := concord_queue_expire(q, p_node, p_op, v_now, v_locked);
            IF v_locked THEN PERFORM concord_queue_free(q.id, v_groups, v_now); END IF;
        END IF;
    END IF;
    v_data := jsonb_build_object('op', p_op, 'ids', v_fresh);
    IF p_priorities || p_delays || p_dues || p_groups <> '' THEN
        SELECT v_data || jsonb_build_object(
            'priorities', array_agg(coalesce(x.priority, '0')::int ORDER BY x.n),
            'dues', array_agg(CASE WHEN x.delay::bigint > 0 THEN v_now + x.delay::bigint
                ELSE coalesce(x.due, '0')::bigint END ORDER BY x.n),
            'groups', array_agg(coalesce(x.grp, '') ORDER BY x.n))
        INTO v_data FROM unnest(v_ids, string_to_array(p_priorities, E'\n'),
            string_to_array(p_delays, E'\n'), string_to_array(p_dues, E'\n'),
            string_to_array(p_groups, E'\n'))
            WITH ORDINALITY x (id, priority, delay, due, grp, n)
        WHERE p_dedups = '' OR x.id = ANY (v_fresh);
    END IF;
    -- Save the result before inserting messages: this waits for a concurrent duplicate of the call.
    PERFORM concord_queue_record(p_node, p_queue, q.id, p_op, v_answer || p_content, v_now,
        p_kept_ms, 'message.published', v_data, cardinality(v_fresh), 0, 0);

    INSERT INTO concord_queue_message (queue_id, stage, sort, seq, message, body, headers,
        priority, grp, published_us, due_us, expires_us, attempts, taken_by, suspect, source, error)
    SELECT q.id,
        CASE WHEN y.grp > '' THEN 2 WHEN y.due > v_now THEN 1 ELSE 0 END,
        CASE WHEN y.grp > '' THEN 0 WHEN y.due > v_now THEN y.due ELSE 9 - y.priority END,
        nextval('concord_queue_seq'), y.id, y.body, y.headers, y.priority, y.grp, v_now, y.due,
        CASE WHEN y.lasts > 0 THEN v_now + y.lasts ELSE 0 END, 0, '', false, '', ''
    FROM (
        SELECT x.n, x.id, x.body, coalesce(x.headers, '{}') AS headers,
            coalesce(x.priority, '0')::smallint AS priority, coalesce(x.grp, '') AS grp,
            CASE WHEN x.delay::bigint > 0 THEN v_now + x.delay::bigint
                ELSE coalesce(x.due, '0')::bigint END AS due,
            coalesce(x.lasts, '0')::bigint AS lasts
        FROM unnest(v_ids, string_to_array(p_bodies, E'\n'), string_to_array(p_headers, E'\n'),
            string_to_array(p_priorities, E'\n'), string_to_array(p_delays, E'\n'),
            string_to_array(p_dues, E'\n'), string_to_array(p_lasts, E'\n'),
            string_to_array(p_groups, E'\n'))
            WITH ORDINALITY x (id, body, headers, priority, delay, due, lasts, grp, n)
    ) y WHERE p_dedups = '' OR y.id = ANY (v_fresh) ORDER BY y.n;
    IF p_wakes THEN PERFORM concord_queue_wake(q.id, cardinality(v_fresh)); END IF;
    RETURN v_answer;
END $$;


-- Publish one message that is due now and has no group, dedup id or expiry, to a queue without a
-- max_length, under a random op id. This is the usual call, so it uses no statement that a new
-- session is slow to plan. Returns 'ok' or 'paused'.
-- Called by QueueStore.publish() and concord_task_enqueue.
--
--   p_kept_ms  0 if the call is never retried, or recognizes a retry by other means
--   p_wakes    as in concord_queue_publish
--   p_data     the data of the event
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


-- Run concord_queue_append for a new Django task, and insert the task's result row. That row shows
-- a retry that the first call has succeeded, so no result is saved. p_row is as in
-- concord_task_create.
-- Called by QueueBackend.enqueue().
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


-- Insert the result row of a Django task whose message was just published. p_published is the
-- result of concord_queue_publish, and is returned. p_row is as in concord_task_create.
-- Called by QueueBackend.enqueue().
CREATE OR REPLACE FUNCTION concord_task_insert(p_published text, p_row jsonb)
RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    IF p_published = 'ok' THEN PERFORM concord_task_create(p_row); END IF;
    RETURN p_published;
END $$;


-- Insert a new task's result row, and return false if it exists. p_row is [id, call, enqueued_at,
-- forget_at].
-- Called by concord_task_enqueue and concord_task_insert.
CREATE OR REPLACE FUNCTION concord_task_create(p_row jsonb) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO concord_task (id, call, status, enqueued_at, forget_at, workers, errors,
        receipt, is_last)
    VALUES (p_row ->> 0, p_row -> 1, 'READY', (p_row ->> 2)::timestamptz,
        (p_row ->> 3)::timestamptz, '[]', '[]', '', false)
    ON CONFLICT DO NOTHING;
    RETURN FOUND;
END $$;
