-- queues/stores/postgresql/functions.sql describes these functions.

CREATE OR REPLACE FUNCTION concord_queue_publish(
    p_node text, p_queue text, p_op text, p_kept_ms bigint, p_content text, p_bound int,
    p_window_ms bigint, p_wakes boolean, p_ids text, p_headers text, p_bodies text,
    p_priorities text, p_delays text, p_dues text, p_lasts text, p_groups text, p_dedups text,
    p_wait_ms int
) RETURNS text LANGUAGE plpgsql
SET jit = off SET plan_cache_mode = force_generic_plan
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
    v_answer := 'ok';
    IF p_bound IS NOT NULL THEN
        IF current_setting('transaction_isolation') IN ('repeatable read', 'serializable') THEN
            RETURN 'blind';
        END IF;
        PERFORM concord_queue_lock('room', q.id);
        -- Expired messages must not use up capacity. Those in groups are deleted only if the group
        -- lock is free, and never in the caller's transaction, which would hold it until the
        -- commit.
        v_locked := p_wakes AND concord_queue_try_lock('group', q.id);
        v_groups := concord_queue_expire(q, p_node, p_op, v_now, v_locked);
        IF v_locked THEN PERFORM concord_queue_free(q.id, v_groups, v_now); END IF;
        -- Live and reserved messages, plus the new ones that are not duplicates.
        IF concord_queue_held(q.id) - concord_queue_expired(q.id, v_now) + (
            SELECT count(DISTINCT CASE WHEN x.dedup > '' THEN 'd' || x.dedup ELSE 'i' || x.id END)
            FROM unnest(v_ids, v_dedups) x (id, dedup)
            WHERE NOT EXISTS (SELECT FROM concord_queue_dedup f WHERE f.queue_id = q.id
                AND f.dedup = x.dedup AND f.until_us > v_now)) > p_bound THEN
            RETURN 'full';
        END IF;
    END IF;
    IF p_dedups <> '' THEN
        -- Insert the dedup ids in sorted order, so that two calls cannot deadlock.
        FOR d IN SELECT DISTINCT ON (x.dedup) x.dedup, x.id
            FROM unnest(v_dedups, v_ids) WITH ORDINALITY x (dedup, id, n)
            WHERE x.dedup > '' ORDER BY x.dedup, x.n LOOP
            INSERT INTO concord_queue_dedup AS f (queue_id, dedup, message, until_us)
            VALUES (q.id, d.dedup, d.id, v_now + p_window_ms * 1000)
            ON CONFLICT (queue_id, dedup) DO UPDATE SET
                message = excluded.message, until_us = excluded.until_us
                WHERE f.until_us <= v_now;
        END LOOP;
        SELECT array_agg(coalesce(f.message, x.id) ORDER BY x.n),
            array_agg(x.id ORDER BY x.n) FILTER (WHERE coalesce(f.message, x.id) = x.id)
        INTO v_firsts, v_fresh FROM unnest(v_dedups, v_ids) WITH ORDINALITY x (dedup, id, n)
        LEFT JOIN concord_queue_dedup f ON f.queue_id = q.id AND f.dedup = x.dedup;
        v_answer := 'as ' || array_to_string(v_firsts, ' ');
    END IF;
    -- v_fresh lists the messages that are not duplicates.
    IF v_fresh IS NULL THEN
        PERFORM concord_queue_remember(q.id, p_op, v_answer || p_content, v_now, p_kept_ms);
        RETURN v_answer;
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


CREATE OR REPLACE FUNCTION concord_queue_create_hold(
    p_queue text, p_branch text, p_count int, p_bound int, p_wait_ms int
) RETURNS text LANGUAGE plpgsql SET jit = off SET lock_timeout = 0 AS $$
DECLARE
    q concord_queue;
BEGIN
    SELECT * INTO q FROM concord_queue r WHERE r.name = p_queue;
    IF NOT FOUND THEN RETURN 'undeclared'; END IF;
    IF EXISTS (SELECT FROM concord_queue_hold h WHERE h.queue_id = q.id AND h.branch = p_branch)
    THEN RETURN 'ok'; END IF;
    IF q.publishing_paused THEN RETURN 'paused'; END IF;
    PERFORM set_config('lock_timeout', p_wait_ms::text, true);
    IF p_bound IS NOT NULL THEN
        PERFORM concord_queue_lock('room', q.id);
        IF concord_queue_held(q.id) - concord_queue_expired(q.id, concord_now_us()) + p_count
            > p_bound THEN RETURN 'full'; END IF;
    END IF;
    INSERT INTO concord_queue_hold (queue_id, branch, messages, at_us)
        VALUES (q.id, p_branch, p_count, concord_now_us());
    RETURN 'ok';
END $$;


CREATE OR REPLACE FUNCTION concord_queue_consume_hold(p_queue text, p_branch text)
RETURNS text LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
BEGIN
    DELETE FROM concord_queue_hold h WHERE h.branch = p_branch
        AND h.queue_id = (SELECT q.id FROM concord_queue q WHERE q.name = p_queue);
    IF NOT FOUND THEN RETURN 'gone'; END IF;
    PERFORM set_config('concord.held_op', p_branch, true);
    RETURN 'ok';
END $$;


CREATE OR REPLACE FUNCTION concord_queue_held(p_id bigint) RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
    RETURN (SELECT coalesce(sum(parts.messages), 0) FROM (
        SELECT published + moved_in + redriven - acked - dead - expired - purged - moved_out
        FROM concord_queue_tally t WHERE t.queue_id = p_id
        UNION ALL
        SELECT h.messages::bigint FROM concord_queue_hold h WHERE h.queue_id = p_id
    ) parts (messages));
END $$;
