-- Declaring and pausing queues, and moving or purging their messages.
-- ../functions.sql has the overview, and explains the stages and names.


-- Create a queue with these options, or with p_replace overwrite its options. Returns the options
-- that are now stored, as JSON.
-- Called by QueueStore.declare(), and after any operation has returned 'undeclared'.
CREATE OR REPLACE FUNCTION concord_queue_declare(
    p_node text, p_queue text, p_declaration text, p_replace boolean
) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    v_stands text;
BEGIN
    SELECT q.declaration INTO v_stands FROM concord_queue q WHERE q.name = p_queue;
    IF FOUND AND (NOT p_replace OR v_stands = p_declaration) THEN RETURN v_stands; END IF;
    INSERT INTO concord_queue AS q (name, declaration, publishing_paused, consuming_paused)
    VALUES (p_queue, p_declaration, false, false)
    ON CONFLICT (name) DO UPDATE SET declaration = excluded.declaration WHERE p_replace;
    IF FOUND THEN
        PERFORM concord_queue_tell(p_node, p_queue, '', 'queue.declared', NULL,
            p_declaration::jsonb);
        RETURN p_declaration;
    END IF;
    RETURN (SELECT q.declaration FROM concord_queue q WHERE q.name = p_queue);
END $$;


-- Set whether publishing and consuming are paused. Unless consuming is paused, notify the waiters.
-- Called by QueueStore.pause().
CREATE OR REPLACE FUNCTION concord_queue_pause(
    p_node text, p_queue text, p_publishing boolean, p_consuming boolean, p_said jsonb
) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    v_id bigint;
BEGIN
    UPDATE concord_queue q SET publishing_paused = p_publishing, consuming_paused = p_consuming
        WHERE q.name = p_queue RETURNING q.id INTO v_id;
    IF NOT FOUND THEN RETURN 'undeclared'; END IF;
    PERFORM concord_queue_tell(p_node, p_queue, '', 'queue.paused', NULL, jsonb_build_object(
        'publishing', p_publishing::int, 'consuming', p_consuming::int, 'said', p_said));
    IF NOT p_consuming THEN PERFORM concord_queue_wake(v_id, 1000); END IF;
    RETURN 'ok';
END $$;


-- Run one step of a bulk move, redrive or purge, on up to p_limit messages that are not in flight.
-- Called by QueueStore.move(), QueueStore.purge() and QueueStore.transfer().
--
--   p_last     the cursor: the highest arrival seq to include, or NULL for all current messages
--   p_died_in  for a redrive, the queue whose dead letters to move; otherwise ''
--   p_to       the target queue, or '' to delete the messages
--   p_wait_ms  how long to wait for locks, and for capacity that open transactions have claimed
--   p_only     the only messages to include, as {"<arrival seq>": "<id>"}, or NULL
--
-- Returns 'full', or "<number of messages> <cursor>". The cursor is empty after the last step.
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


-- Move or delete the one message p_message. p_died_in and p_to are as in concord_queue_bulk_step.
-- Called by QueueStore.pick().
--
-- Returns '1', 'full', or '0' if the message is missing, locked or in flight.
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
