-- The PostgreSQL functions of queues.
--
-- This is a readable copy that a test compares with a migrated database. Editing it changes no
-- database; see "PostgreSQL functions" in CONTRIBUTING.md.
--
-- Each operation is one statement, on a connection in autocommit. Only publishing can also run in
-- the caller's transaction.
--
-- Locking. No row is updated by all callers of a queue. Totals and counts are sums of inserted
-- rows, and each event has its own name instead of a version. An event that another caused has the
-- greater id. Settling and extending wait for message rows; consumers and bulk operations skip
-- locked ones. Each queue has these advisory locks:
--   group  is held while choosing the next message of a message group. Publishing never waits for
--          it, so no caller's transaction holds it: a consumer later puts the new message in order.
--   merge  is held while merging the rows of totals and counts. Only a repair waits for it.
--   claims are shared locks that announce uncommitted messages; see "Capacity".
-- Under READ COMMITTED, each statement after a lock sees the work of the lock's earlier holders.
--
-- Plans. A plan made for an empty queue must stay fast for a full one, so the SET clauses force
-- index scans, with one plan for all arguments. They also apply to the helpers that a function
-- calls. JIT is off because a disabled plan type has a cost that would trigger compilation. `+ 0`
-- selects an index: all of concord_queue_message's indexes but the primary key have such an
-- expression as their first column or in their condition.
--
-- Old snapshots. PostgreSQL keeps deleted rows while any snapshot may see them, so no frequent scan
-- starts at the beginning of a queue; see "Checkpoints" and "Spans".
--
-- A message's `stage`, and the meaning of `sort` in that stage (../tables.py describes the
-- columns):
--   0  ready; 9 - priority, or -1 for a suspect
--   1  delayed; the due time
--   2  newly arrived in its group
--   3  waiting for an earlier message of its group
--   4  in flight; the end of the lease
--
-- Names:
--   taken         reserved. `taken_by` is the op id of the call that reserved the message.
--   lapsed        the message's lease expired
--   suspect       a message whose last lease expired, and which may have crashed its consumer
--   died, buried  dead-lettered, and arrived in the dead-letter queue
--   answer, said  a result. concord_queue_answer saves it for retries with the same op id.
--   tally         an increment to a queue's totals, such as the messages published
--   depth         an increment to the numbers of messages that are now in each stage
--   p_node        "<store alias> <node name>" of the caller
--   p_queue       the queue's name; p_id is its id, and `q` its row
--   p_op          the op id
--   p_kept_ms     how long the result is saved
--   p_said        in an operator's action, the actor and the reason; in a helper, the result
--   p_bound       the max_length of the receiving queue, or NULL
--   *_us          microseconds on this server's clock, as is p_now
--
-- A list is passed as one text with a line for each item; an empty text means that all items have
-- the default. An operation returns 'undeclared' if a queue that it needs has no row.


-- --- Operations ----------------------------------------------------------------------------------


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
-- max_length, under a random op id. A new session compiles it faster than concord_queue_publish.
-- Called by QueueStore.publish().
--
--   p_kept_ms  0 in the caller's transaction, which neither saves a result nor notifies a waiter
--   p_data     the data of the event
--
-- Returns 'ok', or 'other' if it has changed nothing and the caller must use concord_queue_publish.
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


-- Reserve capacity for p_count messages of the transaction branch p_branch. Requires READ
-- COMMITTED. Returns 'ok', 'paused' or 'full'.
-- Called by QueueHolds.hold().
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
        IF concord_queue_claim(q.id, p_bound, p_count, p_count,
            concord_now_us() + p_wait_ms * 1000::bigint) = 0 THEN RETURN 'full'; END IF;
    END IF;
    INSERT INTO concord_queue_hold (queue_id, branch, messages, at_us)
        VALUES (q.id, p_branch, p_count, concord_now_us());
    RETURN 'ok';
END $$;


-- Delete a branch's hold, and return 'ok', or 'gone' if it has none. The same transaction may then
-- publish with p_branch as the op id, even if the queue is paused.
-- Called by QueueHolds.apply() and QueueHolds.cancel().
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


-- Insert the result row of a Django task whose message was just published. p_published is the
-- result of concord_queue_publish, and is returned. p_row is [id, call, enqueued_at, forget_at].
-- Called by QueueBackend.enqueue().
CREATE OR REPLACE FUNCTION concord_task_insert(p_published text, p_row jsonb)
RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    IF p_published = 'ok' THEN
        INSERT INTO concord_task (id, call, status, enqueued_at, forget_at, workers, errors,
            receipt, is_last)
        VALUES (p_row ->> 0, p_row -> 1, 'READY', (p_row ->> 2)::timestamptz,
            (p_row ->> 3)::timestamptz, '[]', '[]', '', false)
        ON CONFLICT DO NOTHING;
    END IF;
    RETURN p_published;
END $$;


-- Reserve up to p_count messages, or register a waiter if there are none.
-- Called by QueueStore.reserve().
--
--   p_max_attempts  the attempts after which an expired lease dead-letters a message to the queue
--                   p_dead; 0 for no limit
--   p_stay_us       how long to stay registered for a NOTIFY on p_channel; 0 does not register
--
-- Returns the answer 'ok' or 'undeclared', and the messages in `taken`, with a line for each field.
-- If there are none, look_us is the time until the caller should poll again.
CREATE OR REPLACE FUNCTION concord_queue_reserve(
    p_node text, p_queue text, p_op text, p_kept_ms bigint, p_count int, p_visibility_us bigint,
    p_max_attempts int, p_dead text, p_channel text, p_stay_us bigint,
    OUT answer text, OUT look_us bigint, OUT taken text
) LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    q concord_queue;
    v_now bigint := concord_now_us();
    v_said text;
    v_rows tid[];
    v_first bigint;
    v_spans int8multirange;
    v_needs_merge boolean;
    v_is_behind boolean;
    v_ids text[];
    v_attempts int[];
BEGIN
    answer := 'undeclared';
    SELECT * INTO q FROM concord_queue r WHERE r.name = p_queue;
    IF NOT FOUND THEN RETURN; END IF;
    v_said := concord_queue_told(q.id, p_op, v_now);
    -- A retry gets those messages of the first call that it still holds.
    IF v_said IS NOT NULL THEN
        answer := 'ok';
        look_us := 60000000;
        SELECT string_agg(concat_ws(E'\n', m.seq, m.message, m.attempts, m.priority, m.published_us,
                m.expires_us, m.suspect::int, m.grp, m.source, m.error, m.headers, m.body),
            E'\n' ORDER BY m.seq) INTO taken
        FROM concord_queue_message m WHERE m.seq + 0 = ANY (string_to_array(v_said, ' ')::bigint[])
            AND m.taken_by > '' AND m.taken_by = p_op AND m.queue_id + 0 = q.id;
        RETURN;
    END IF;
    FOR pass IN 1..2 LOOP
        -- The spans and the messages come from one snapshot. Otherwise a message that commits in
        -- between could be overtaken by a later one of its publisher.
        SELECT s.spans, s.needs_merge, s.is_behind, picked.row_ids, picked.sort
        INTO v_spans, v_needs_merge, v_is_behind, v_rows, v_first
        FROM (SELECT a.*, pass = 1 AND concord_queue_is_behind(q.id, a.spans, v_now) AS is_behind
            FROM concord_queue_spans(q.id) a OFFSET 0) s,
        LATERAL (SELECT array_agg(t.ctid) AS row_ids, min(t.sort) AS sort FROM (
            -- More may have expired than one call deletes, so up to 100 are skipped. Only the rows
            -- that the outer query reads are locked.
            SELECT f.ctid, f.sort FROM (
                SELECT r.* FROM concord_queue_bounds(s.spans * concord_queue_lanes(0, 10)) b,
                LATERAL (
                    SELECT m.ctid, m.sort, m.expires_us FROM concord_queue_message m
                    WHERE m.queue_id = q.id AND m.stage = 0 AND m.sort = b.lane - 1
                        AND m.seq >= b.low AND m.seq < b.high
                    ORDER BY m.seq LIMIT p_count + 100 FOR UPDATE SKIP LOCKED) r
                WHERE NOT s.is_behind AND NOT q.consuming_paused LIMIT p_count + 100) f
            WHERE f.expires_us = 0 OR f.expires_us > v_now LIMIT p_count) t) picked;
        EXIT WHEN NOT v_is_behind;
        IF NOT concord_queue_bring_on(q, p_node, p_op, v_now, p_max_attempts, p_dead) THEN
            RETURN;
        END IF;
    END LOOP;
    answer := 'ok';
    IF v_needs_merge THEN PERFORM concord_queue_merge(q.id); END IF;
    IF v_rows IS NULL THEN
        look_us := 0;
        -- A live message may be behind the remaining expired ones, so the caller polls again at
        -- once.
        IF NOT q.consuming_paused AND concord_queue_first(q.id, v_spans, 14, v_now) IS NOT NULL THEN
            RETURN;
        END IF;
        look_us := concord_queue_wait(q.id, p_op, p_channel, p_stay_us, v_now);
        -- Poll earlier if a delay or a lease ends.
        look_us := greatest(0, least(look_us,
            concord_queue_first(q.id, v_spans, 12, v_now + look_us) - concord_now_us(),
            concord_queue_first(q.id, v_spans, 13, v_now + look_us) - concord_now_us()));
        RETURN;
    END IF;
    -- A suspect is delivered alone.
    IF v_first < 0 THEN v_rows := v_rows[1:1]; END IF;
    -- The lease starts now, not before this call waited for locks.
    v_now := concord_now_us();
    look_us := 0;
    WITH mine AS (
        UPDATE concord_queue_message m SET stage = 4, sort = v_now + p_visibility_us,
            attempts = m.attempts + 1, taken_by = p_op
        WHERE m.ctid = ANY (v_rows)
        RETURNING m.message, m.attempts, m.seq, m.priority,
            concat_ws(E'\n', m.seq, m.message, m.attempts, m.priority, m.published_us,
                m.expires_us, m.suspect::int, m.grp, m.source, m.error, m.headers, m.body) AS lines)
    SELECT string_agg(t.lines, E'\n'), string_agg(t.seq::text, ' '), array_agg(t.message),
        array_agg(t.attempts)
    INTO taken, v_said, v_ids, v_attempts
    FROM (SELECT * FROM mine ORDER BY priority DESC, seq) t;
    PERFORM concord_queue_record(p_node, p_queue, q.id, p_op, v_said, v_now, p_kept_ms,
        'message.taken', jsonb_build_object('op', p_op, 'ids', v_ids, 'attempts', v_attempts,
        'until', v_now + p_visibility_us), 0, cardinality(v_ids), 0);
    DELETE FROM concord_queue_waiter w WHERE w.queue_id = q.id AND w.op = p_op;
END $$;


-- Unregister a waiter. If it was already notified, notify another waiter instead.
-- Called by QueueStore.cancel_wait().
CREATE OR REPLACE FUNCTION concord_queue_leave(p_queue text, p_op text)
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_id bigint;
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true);
    SELECT q.id INTO v_id FROM concord_queue q WHERE q.name = p_queue;
    DELETE FROM concord_queue_waiter w WHERE w.queue_id = v_id AND w.op = p_op;
    IF NOT FOUND THEN PERFORM concord_queue_wake(v_id, 1); END IF;
END $$;


-- Ack, retry, dead-letter or release reserved messages. Each succeeds or fails on its own.
-- Called by QueueStore.settle().
--
--   p_dead      the dead-letter queue. If it is '', a message to dead-letter is retried instead.
--   p_receipts  the receipts, each "<attempts>.<op id>.<seq>.<message id>", sorted by seq. p_seqs
--               and p_ids repeat their last two parts.
--   p_verbs     the action for each message, or '' if all are acked and no seq occurs twice
--   p_delays    the delay of each retry or release, in microseconds
--
-- Returns a digit for each receipt: 1 if it was settled, and 0 if it is no longer valid.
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
    IF p_dead <> '' AND p_verbs <> '' THEN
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
    IF cardinality(v_acked) = cardinality(v_seqs) AND '' = ALL (v_groups) THEN
        RETURN v_answer;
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


-- Set the leases of reserved messages to end p_lease_us from now. The lists and the result are as
-- in concord_queue_settle.
-- Called by QueueStore.extend().
CREATE OR REPLACE FUNCTION concord_queue_extend(
    p_node text, p_queue text, p_lease_us bigint, p_receipts text, p_seqs text
) RETURNS text LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    v_id bigint;
    v_until bigint := concord_now_us() + p_lease_us;
    v_receipts text[] := string_to_array(p_receipts, E'\n');
    v_good text[];
    v_ids text[];
BEGIN
    SELECT r.id INTO v_id FROM concord_queue r WHERE r.name = p_queue;
    IF NOT FOUND THEN RETURN 'undeclared'; END IF;
    WITH kept AS (
        UPDATE concord_queue_message t SET sort = v_until
        WHERE t.seq + 0 = ANY (string_to_array(p_seqs, E'\n')::bigint[])
            AND t.taken_by > '' AND t.queue_id + 0 = v_id
            AND concat_ws('.', t.attempts, t.taken_by, t.seq, t.message)
                = ANY (v_receipts)
        RETURNING concat_ws('.', t.attempts, t.taken_by, t.seq, t.message) AS receipt, t.message)
    SELECT coalesce(array_agg(k.receipt), '{}'), coalesce(array_agg(k.message), '{}')
    INTO v_good, v_ids FROM kept k;
    IF v_ids <> '{}' THEN
        PERFORM concord_queue_tell(p_node, p_queue, '', 'message.extended', v_ids,
            jsonb_build_object('until', v_until));
    END IF;
    RETURN (SELECT string_agg(CASE WHEN x.receipt = ANY (v_good) THEN '1' ELSE '0' END, ''
        ORDER BY x.n) FROM unnest(v_receipts) WITH ORDINALITY x (receipt, n));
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
--   p_last     the cursor: the highest seq to include, or NULL for all messages that exist now
--   p_died_in  for a redrive, the queue whose dead letters to move; otherwise ''
--   p_to       the target queue, or '' to delete the messages
--   p_wait_ms  how long to wait for locks, and for capacity that open transactions have claimed
--   p_only     the only messages to include, as {"<seq>": "<id>"}, or NULL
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


-- Return a queue's statistics from one snapshot, in the columns that sql_codec.decode_stats reads.
-- Called by QueueStore.stats().
CREATE OR REPLACE FUNCTION concord_queue_stats(p_queue text, p_dead text) RETURNS TABLE (
    now_us bigint, declaration text, publishing_paused int, consuming_paused int, ready numeric,
    grouped numeric, delayed numeric, in_flight numeric, dead_letters numeric, oldest_us bigint,
    published numeric, acked numeric, dead numeric, expired numeric, purged numeric,
    moved_in numeric, moved_out numeric, redriven numeric, delivered numeric, lapsed numeric
) LANGUAGE plpgsql STABLE SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
BEGIN
    RETURN QUERY SELECT concord_now_us(), q.declaration, q.publishing_paused::int,
        q.consuming_paused::int, counts.*,
        (SELECT coalesce(sum(d.ready + d.grouped + d.delayed + d.in_flight), 0)
            FROM concord_queue r, LATERAL (SELECT * FROM concord_queue_depth_rows(r.id) OFFSET 0) d
            WHERE r.name = p_dead),
        (SELECT min((SELECT m.published_us FROM concord_queue_message m
                WHERE m.queue_id = q.id AND m.stage = 0 AND m.sort = lane - 1
                    AND m.seq = (SELECT concord_queue_first(q.id, s.spans, lane, NULL))))
            FROM concord_queue_spans(q.id) s, generate_series(0, 10) lane),
        totals.*
    FROM concord_queue q,
    LATERAL (SELECT coalesce(sum(d.ready + d.grouped), 0), coalesce(sum(d.grouped), 0),
            coalesce(sum(d.delayed), 0), coalesce(sum(d.in_flight), 0)
        FROM concord_queue_depth_rows(q.id) d) counts,
    LATERAL (SELECT coalesce(sum(t.published), 0), coalesce(sum(t.acked), 0),
            coalesce(sum(t.dead), 0), coalesce(sum(t.expired), 0), coalesce(sum(t.purged), 0),
            coalesce(sum(t.moved_in), 0), coalesce(sum(t.moved_out), 0),
            coalesce(sum(t.redriven), 0), coalesce(sum(t.delivered), 0), coalesce(sum(t.lapsed), 0)
        FROM concord_queue_tally_rows(q.id) t) totals
    WHERE q.name = p_queue;
END $$;


-- Notify up to p_count waiters of the queue with this name.
-- Called by the store after the commit of a caller's transaction that published messages.
CREATE OR REPLACE FUNCTION concord_queue_wake_by_name(p_queue text, p_count int) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true);
    PERFORM concord_queue_wake(q.id, p_count) FROM concord_queue q WHERE q.name = p_queue;
END $$;


-- Clean up: delete a batch of expired results, dedup ids and waiters, and merge the rows of totals
-- and counts.
-- Called by the store after about 1 % of its calls.
--
-- A full pass also reads the deleted rows that an old snapshot keeps. If they are many, the session
-- makes one short pass for each 1,000 of them, which starts where the previous pass stopped. The
-- setting concord.queue_cleanup holds the number of short passes left, and that position.
CREATE OR REPLACE FUNCTION concord_queue_tidy() RETURNS void LANGUAGE plpgsql
-- A sequential scan would compare every row with each of the thousands of row ids.
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    v_now bigint := concord_now_us();
    v_saved bigint[] := nullif(current_setting('concord.queue_cleanup', true), '');
    v_short_passes bigint := coalesce(v_saved[1], 0);
    v_from bigint := CASE WHEN v_short_passes > 0 THEN v_saved[2] ELSE 0 END;
    v_next bigint;
    v_reads bigint := concord_queue_cleanup_reads();
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true);
    WITH answers AS (
        DELETE FROM concord_queue_answer a WHERE a.ctid = ANY (ARRAY(
            SELECT b.ctid FROM concord_queue_answer b WHERE b.until_us BETWEEN v_from AND v_now
            ORDER BY b.until_us LIMIT 1000 FOR UPDATE SKIP LOCKED))
        RETURNING a.until_us
    ), dedups AS (
        DELETE FROM concord_queue_dedup a WHERE a.ctid = ANY (ARRAY(
            SELECT b.ctid FROM concord_queue_dedup b WHERE b.until_us BETWEEN v_from AND v_now
            ORDER BY b.until_us LIMIT 1000 FOR UPDATE SKIP LOCKED))
        RETURNING a.until_us)
    SELECT least(v_now, (SELECT max(until_us) FROM answers HAVING count(*) = 1000),
        (SELECT max(until_us) FROM dedups HAVING count(*) = 1000)) INTO v_next;
    IF v_short_passes > 0 THEN
        v_short_passes := v_short_passes - 1;
    ELSE
        DELETE FROM concord_queue_waiter a WHERE a.ctid = ANY (ARRAY(
            SELECT b.ctid FROM concord_queue_waiter b WHERE b.until_us <= v_now
            LIMIT 1000 FOR UPDATE SKIP LOCKED));
        -- Without an old snapshot, a pass reads its own batches and those of the previous pass.
        v_short_passes := (concord_queue_cleanup_reads() - v_reads - 6000) / 1000;
    END IF;
    PERFORM set_config('concord.queue_cleanup', ARRAY[v_short_passes, v_next]::text, false);
    PERFORM concord_queue_merge_depths();
END $$;


-- Return a running count of the entries that this session has read from the indexes of expiry.
-- Called by concord_queue_tidy.
CREATE OR REPLACE FUNCTION concord_queue_cleanup_reads() RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
    RETURN pg_stat_get_xact_tuples_returned(to_regclass('concord_queue_answer_until'))
        + pg_stat_get_xact_tuples_returned(to_regclass('concord_queue_dedup_until'))
        + pg_stat_get_xact_tuples_returned(to_regclass('concord_queue_waiter_until'));
END $$;


-- --- Expiry, delays and dead letters -------------------------------------------------------------


-- Return whether concord_queue_bring_on has anything to do.
-- Called by concord_queue_reserve.
CREATE OR REPLACE FUNCTION concord_queue_is_behind(
    p_id bigint, p_spans int8multirange, p_now bigint
) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
BEGIN
    -- The usual case: apart from ready messages there are only leases, and none has ended.
    IF p_spans - concord_queue_lanes(0, 10) <@ int8range(
        concord_queue_position(13, p_now + 1), concord_queue_position(13, NULL)) THEN
        RETURN false;
    END IF;
    RETURN coalesce(concord_queue_first(p_id, p_spans, 11, NULL),
        concord_queue_first(p_id, p_spans, 12, p_now),
        concord_queue_first(p_id, p_spans, 13, p_now),
        concord_queue_first(p_id, p_spans, 14, p_now)) IS NOT NULL;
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
    v_dead bigint;
    v_locked boolean;
    v_spans int8multirange := (concord_queue_spans(q.id)).spans;
    -- Where each scan starts. NULL matches no row.
    v_arrived bigint := concord_queue_first(q.id, v_spans, 11, NULL);
    v_due bigint := concord_queue_first(q.id, v_spans, 12, p_now);
    v_lapsed bigint := concord_queue_first(q.id, v_spans, 13, p_now);
    v_expired bigint := concord_queue_first(q.id, v_spans, 14, p_now);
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
    -- lease expired", and must equal LEASE_EXPIRED_ERROR in ../result_codes.py.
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

    v_rows := ARRAY(SELECT m.ctid FROM concord_queue_message m
        WHERE m.queue_id = q.id AND m.stage = 1 AND m.sort BETWEEN v_due AND p_now
        ORDER BY m.sort LIMIT 1000 FOR UPDATE SKIP LOCKED);
    IF v_rows <> '{}' THEN
        UPDATE concord_queue_message m SET stage = 0, sort = 9 - m.priority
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
    v_first bigint := concord_queue_first(q.id, (concord_queue_spans(q.id)).spans, 14, p_now);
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


-- --- Message groups ------------------------------------------------------------------------------


-- Advance these groups: make the next message of each ready or delayed, and return the number of
-- such messages. One statement updates them all, so that they add one row to the counts.
-- Called, with the group lock held, by every function that removes a message from a group or puts
-- one in line.
CREATE OR REPLACE FUNCTION concord_queue_free(p_id bigint, p_groups text[], p_now bigint)
RETURNS int
LANGUAGE plpgsql SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
    v_rows tid[];
BEGIN
    IF array_to_string(p_groups, '') = '' THEN RETURN 0; END IF;
    v_rows := ARRAY(
        -- Part of this statement, so that no message can commit outside the spans unnoticed.
        WITH bounds AS MATERIALIZED (
            SELECT b.low, b.high FROM concord_queue_spans(p_id) s, concord_queue_bounds(
                concord_queue_trim(p_id, s.spans * concord_queue_lanes(15, 15))) b)
        SELECT locked.ctid FROM (SELECT DISTINCT unnest(p_groups) AS name) g,
        -- The group's message that is ready, delayed or in flight, or else its first. One lookup
        -- per stage: with `stage IN (...)`, the planner may read the whole group instead.
        LATERAL (SELECT s.stage, n.ctid FROM bounds b, (VALUES (0), (1), (2), (3), (4)) s (stage),
            LATERAL (SELECT m.ctid, m.seq FROM concord_queue_message m
                WHERE m.queue_id + 0 = p_id AND m.grp = g.name AND m.grp > '' AND m.stage = s.stage
                    AND m.seq >= b.low AND m.seq < b.high
                ORDER BY m.seq LIMIT 1) n
            ORDER BY s.stage IN (2, 3), n.seq LIMIT 1) head,
        LATERAL (SELECT m.ctid FROM concord_queue_message m
            WHERE m.ctid = head.ctid AND head.stage IN (2, 3) FOR UPDATE) locked
        WHERE g.name > '');
    IF v_rows <> '{}' THEN
        UPDATE concord_queue_message m SET
            stage = CASE WHEN m.due_us > p_now THEN 1 ELSE 0 END,
            sort = CASE WHEN m.due_us > p_now THEN m.due_us ELSE 9 - m.priority END
        WHERE m.ctid = ANY (v_rows);
    END IF;
    RETURN cardinality(v_rows);
END $$;


-- --- Waiters -------------------------------------------------------------------------------------


-- Register or extend a waiter, or with p_stay_us = 0 unregister it. Returns the microseconds until
-- it should poll at the latest.
-- Called by concord_queue_reserve when it finds no message.
CREATE OR REPLACE FUNCTION concord_queue_wait(
    p_id bigint, p_op text, p_channel text, p_stay_us bigint, p_now bigint
) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    v_until bigint;
BEGIN
    -- A registration that a crash loses is repeated by the next poll.
    PERFORM set_config('synchronous_commit', 'off', true);
    IF p_stay_us = 0 THEN
        DELETE FROM concord_queue_waiter w WHERE w.queue_id = p_id AND w.op = p_op;
    ELSE
        SELECT w.until_us INTO v_until FROM concord_queue_waiter w
            WHERE w.queue_id = p_id AND w.op = p_op;
        IF v_until IS NULL OR v_until < p_now + p_stay_us / 2 THEN
            INSERT INTO concord_queue_waiter AS w (queue_id, op, channel, until_us)
            VALUES (p_id, p_op, p_channel, p_now + p_stay_us)
            ON CONFLICT (queue_id, op) DO UPDATE
                SET channel = excluded.channel, until_us = excluded.until_us;
        END IF;
        IF v_until IS NULL THEN
            -- A concurrent publisher may have missed this waiter, while this call missed its
            -- message. Poll again in 30 ms.
            RETURN 30000;
        END IF;
    END IF;
    RETURN 60000000;
END $$;


-- Unregister and notify up to p_count waiters. The payload is the op id of the waiter's reserve
-- call.
-- Called by the functions that make messages available.
CREATE OR REPLACE FUNCTION concord_queue_wake(p_id bigint, p_count int)
RETURNS void LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    v_now bigint := concord_now_us();
    w record;
BEGIN
    FOR w IN SELECT y.ctid, y.channel, y.op FROM concord_queue_waiter y
        WHERE y.queue_id + 0 = p_id AND y.until_us > v_now
        ORDER BY y.until_us LIMIT p_count FOR UPDATE SKIP LOCKED LOOP
        DELETE FROM concord_queue_waiter x WHERE x.ctid = w.ctid;
        PERFORM pg_notify(w.channel, w.op);
    END LOOP;
END $$;


-- --- Advisory locks ------------------------------------------------------------------------------


-- Take a queue's advisory lock until the transaction ends.
-- Called by the functions that advance a group.
CREATE OR REPLACE FUNCTION concord_queue_lock(p_what text, p_id bigint)
RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_advisory_xact_lock(hashtextextended('concord_queue_' || p_what, p_id));
END $$;


-- Take the same lock as concord_queue_lock if it is free, and return whether it was.
-- Called by concord_queue_publish and concord_queue_merge.
CREATE OR REPLACE FUNCTION concord_queue_try_lock(p_what text, p_id bigint) RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    RETURN pg_try_advisory_xact_lock(hashtextextended('concord_queue_' || p_what, p_id));
END $$;


-- --- Capacity ------------------------------------------------------------------------------------
--
-- A transaction announces its uncommitted messages by a claim: a shared advisory lock whose two
-- keys are the queue and the number of messages. It blocks no other claim, is visible at once in
-- pg_locks, ends with its transaction or savepoint, and survives PREPARE TRANSACTION and a restart.
--
-- A caller first claims, then reads the other claims, and then the totals. Of two concurrent
-- callers at least one sees the other, and a claim that has ended is in the totals if it committed.


-- Claim capacity for p_least to p_most messages, and return their number, or 0 if the queue is
-- full. If only the claims of others are in the way, wait for their outcome until p_until_us.
-- Requires READ COMMITTED.
-- Called by the functions that add to a queue with a max_length.
CREATE OR REPLACE FUNCTION concord_queue_claim(
    p_id bigint, p_bound int, p_least int, p_most int, p_until_us bigint
) RETURNS int LANGUAGE plpgsql AS $$
DECLARE
    -- The table's oid separates the queues of different schemas.
    v_key int := hashtext('concord_queue'::regclass::oid::text) # p_id::bit(32)::int;
    -- The messages that this transaction has added so far, by v_key.
    v_added jsonb := coalesce(nullif(current_setting('concord.queue_claims', true), ''), '{}');
    v_before int := coalesce((v_added ->> v_key::text)::int, 0);
    v_count int := p_most;
    v_step int;
    v_others bigint;
    v_free bigint;
    v_until bigint := p_until_us;
    v_pause_s float := 0.002;
BEGIN
    -- A call that began before migration 0051 makes no claim, but holds this lock exclusively.
    PERFORM pg_advisory_xact_lock_shared(hashtextextended('concord_queue_room', p_id));
    -- Two transactions with claims may wait for each other, so one of them gives up early.
    IF v_added <> '{}' THEN
        v_until := least(v_until, concord_now_us() + 200000 * (1 + random()));
    END IF;
    LOOP
        -- The lock table is small, so many small claims share one lock. The total is rounded up by
        -- less than a sixteenth, and not at all for the first 32 messages or the first call.
        v_step := 1 << greatest(0, floor(ln(v_before + 0.5::float) / ln(2))::int - 4);
        -- This block writes no row, so its subtransaction gets no transaction id.
        BEGIN
            PERFORM pg_advisory_xact_lock_shared(v_key,
                (v_before + v_count + v_step - 1) / v_step * v_step);
            SELECT coalesce(sum(c.messages), 0) INTO v_others FROM (
                SELECT max(l.objid::bigint) AS messages FROM pg_locks l
                WHERE l.locktype = 'advisory' AND l.classid = v_key::oid AND l.objsubid = 2
                    AND l.pid IS DISTINCT FROM pg_backend_pid() AND l.database = (
                        SELECT d.oid FROM pg_database d WHERE d.datname = current_database())
                GROUP BY l.virtualtransaction) c;
            v_free := p_bound - concord_queue_held(p_id);
            IF v_count > v_free - v_others THEN
                SELECT p_bound - concord_queue_held(p_id)
                    + concord_queue_expired(p_id, concord_now_us()) INTO v_free;
            END IF;
            EXIT WHEN v_count <= v_free - v_others;
            RAISE SQLSTATE 'CQ001';
        EXCEPTION WHEN SQLSTATE 'CQ001' THEN
            NULL;  -- The rollback has withdrawn the claim.
        END;
        v_count := greatest(p_least, v_free - v_others);
        IF v_count > v_free - v_others THEN
            IF v_count > v_free OR concord_now_us() >= v_until THEN RETURN 0; END IF;
            PERFORM pg_sleep(v_pause_s * random());
            v_pause_s := least(2 * v_pause_s, 0.05);
        END IF;
    END LOOP;
    PERFORM set_config('concord.queue_claims',
        (v_added || jsonb_build_object(v_key, v_before + v_count))::text, true);
    RETURN v_count;
END $$;


-- Return the number of messages that a queue holds, in any stage, from its totals, plus those that
-- transactions have reserved. One statement reads both, so a hold that is being applied counts
-- once.
-- Called by the functions that check max_length.
CREATE OR REPLACE FUNCTION concord_queue_held(p_id bigint) RETURNS bigint LANGUAGE plpgsql STABLE
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
BEGIN
    RETURN (SELECT coalesce(sum(parts.messages), 0) FROM (
        SELECT published + moved_in + redriven - acked - dead - expired - purged - moved_out
        FROM concord_queue_tally_rows(p_id)
        UNION ALL
        SELECT h.messages::bigint FROM concord_queue_hold h WHERE h.queue_id = p_id
    ) parts (messages));
END $$;


-- Return the number of expired messages that are not in flight and have not been deleted yet.
-- Called by concord_queue_claim and concord_queue_bulk_step, which do not count them for
-- max_length.
CREATE OR REPLACE FUNCTION concord_queue_expired(p_id bigint, p_now bigint)
RETURNS bigint LANGUAGE plpgsql STABLE
SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
    v_first bigint := concord_queue_first(p_id, (concord_queue_spans(p_id)).spans, 14, p_now);
BEGIN
    RETURN (SELECT count(*) FROM concord_queue_message m WHERE m.queue_id + 0 = p_id
        AND m.expires_us > 0 AND m.expires_us BETWEEN v_first AND p_now AND m.taken_by = '');
END $$;


-- --- Saved results and events --------------------------------------------------------------------


-- Return the saved result of an op id (what the first call was "told"), or NULL.
-- Called by every operation that saves its result, before it changes anything.
CREATE OR REPLACE FUNCTION concord_queue_told(p_id bigint, p_op text, p_now bigint)
RETURNS text LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
BEGIN
    -- A publisher in its own transaction sets concord.first_use to an op id that is certainly new.
    -- Under SERIALIZABLE, the lookup's predicate lock would conflict with the result that every
    -- concurrent publisher inserts, and abort transactions that share no row.
    IF current_setting('concord.first_use', true) = p_op THEN RETURN NULL; END IF;
    -- "+ 0" rules out the index on until_us, in which every live result would match.
    RETURN (SELECT a.said FROM concord_queue_answer a
        WHERE a.queue_id = p_id AND a.op = p_op AND a.until_us + 0 > p_now);
END $$;


-- Save the result of an op id. If a concurrent duplicate of the call saved one first, raise 40001.
-- That rolls this call back, and its retry gets the saved result.
-- Called by the operations that save a result without concord_queue_record.
CREATE OR REPLACE FUNCTION concord_queue_remember(
    p_id bigint, p_op text, p_said text, p_now bigint, p_kept_ms bigint
) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO concord_queue_answer AS a (queue_id, op, said, until_us)
    VALUES (p_id, p_op, p_said, p_now + p_kept_ms * 1000)
    ON CONFLICT (queue_id, op) DO UPDATE SET said = excluded.said, until_us = excluded.until_us
        WHERE a.until_us <= p_now;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'concurrent copies of call %', p_op USING ERRCODE = '40001';
    END IF;
END $$;


-- Save a call's result, emit its event and add to the queue's totals, in one statement. Raises
-- 40001 like concord_queue_remember. The function is unrelated to the observer's table of the same
-- name.
-- Called by concord_queue_publish, concord_queue_reserve and concord_queue_settle.
CREATE OR REPLACE FUNCTION concord_queue_record(
    p_node text, p_queue text, p_id bigint, p_op text, p_said text, p_now bigint,
    p_kept_ms bigint, p_kind text, p_data jsonb, p_published int, p_delivered int, p_acked int
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_first boolean;
BEGIN
    WITH remembered AS (
        INSERT INTO concord_queue_answer AS a (queue_id, op, said, until_us)
        VALUES (p_id, p_op, p_said, p_now + p_kept_ms * 1000)
        ON CONFLICT (queue_id, op) DO UPDATE
            SET said = excluded.said, until_us = excluded.until_us WHERE a.until_us <= p_now
        RETURNING 1
    ), told AS (
        INSERT INTO concord_event_row (kind, object, name, version, at, node, actor, data)
        VALUES (p_kind, 'queue',
            concord_queue_key(p_node, p_queue), 1, clock_timestamp(),
            split_part(p_node, ' ', 2), '', p_data)
    ), tallied AS (
        INSERT INTO concord_queue_tally (queue_id, published, delivered, acked)
        VALUES (p_id, p_published, p_delivered, p_acked)
    ) SELECT true INTO v_first FROM remembered;
    IF v_first IS NULL THEN
        RAISE EXCEPTION 'concurrent copies of call %', p_op USING ERRCODE = '40001';
    END IF;
END $$;


-- Emit ("tell") one event about the messages p_ids, or about the queue itself if p_ids is NULL.
-- Called for every event that concord_queue_record does not emit.
CREATE OR REPLACE FUNCTION concord_queue_tell(
    p_node text, p_queue text, p_op text, p_kind text, p_ids text[], p_data jsonb
) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO concord_event_row (kind, object, name, version, at, node, actor, data)
    VALUES (p_kind, 'queue',
        concord_queue_key(p_node, p_queue), 1,
        clock_timestamp(), split_part(p_node, ' ', 2), coalesce(p_data->'said'->>'actor', ''),
        CASE WHEN p_ids IS NULL THEN '{}' ELSE jsonb_build_object('ids', p_ids) END
            || jsonb_build_object('op', p_op) || p_data);
END $$;


-- Return a unique name for one event: "<store alias> <queue> <time>.<number>".
-- Called by concord_queue_tell and concord_queue_record.
CREATE OR REPLACE FUNCTION concord_queue_key(p_node text, p_queue text)
RETURNS text LANGUAGE sql AS $$
    SELECT concat_ws(' ', split_part(p_node, ' ', 1), p_queue,
        concord_now_us() || '.' || nextval('concord_queue_seq'))
$$;


-- --- Running counts for stats() ------------------------------------------------------------------


-- Record how one statement changed the number of messages in each stage, and the spans that it
-- wrote to. It inserts a row instead of updating a shared one, so that transactions neither wait
-- for nor conflict with each other.
-- Called by the triggers concord_queue_depth_insert, _update, _delete and _truncate, after each
-- statement on concord_queue_message.
CREATE OR REPLACE FUNCTION concord_queue_track_depth() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    v_path text;
BEGIN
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


-- --- Checkpoints ---------------------------------------------------------------------------------
--
-- Each row of totals or counts names the transaction that inserted it, its `writer`. A merge
-- replaces all rows that it sees by one, the checkpoint, and notes there which writers it could not
-- see: those from `horizon` on, and those in `pending`. Readers look up only these writers. They
-- find every live row however late it commits, and pass none that was merged.
--
-- Transaction ids mean nothing on another server. A checkpoint therefore counts only while its xmin
-- is its writer, which a restored or replicated copy fails. Without one, all rows are read.
--
-- One transaction can commit any number of rows. A reader gives up its search for the checkpoint,
-- and for spans, after concord_queue_rows_max() of them, and each merge removes that many.


-- Return the most rows of totals or counts, and the most spans, that a consumer's call handles.
CREATE OR REPLACE FUNCTION concord_queue_rows_max() RETURNS int LANGUAGE sql IMMUTABLE AS $$
    SELECT 5000
$$;


-- Return a queue's rows of totals. The planner inlines this function and the next.
-- Called by concord_queue_held, concord_queue_stats and the merge.
CREATE OR REPLACE FUNCTION concord_queue_tally_rows(p_id bigint) RETURNS TABLE (
    row_id tid, published bigint, acked bigint, dead bigint, expired bigint, purged bigint,
    moved_in bigint, moved_out bigint, redriven bigint, delivered bigint, lapsed bigint
) LANGUAGE sql STABLE AS $$
    SELECT r.ctid, r.published, r.acked, r.dead, r.expired, r.purged, r.moved_in, r.moved_out,
        r.redriven, r.delivered, r.lapsed
    FROM (SELECT) always LEFT JOIN (
        SELECT newest.horizon, newest.pending FROM (
            SELECT t.horizon, t.pending, t.xmin = t.writer::xid AS is_local
            FROM concord_queue_tally t WHERE t.queue_id + 0 = p_id
            ORDER BY t.writer DESC LIMIT concord_queue_rows_max()) newest
        WHERE newest.horizon IS NOT NULL AND newest.is_local LIMIT 1) c ON true,
    LATERAL (
        SELECT t.ctid, t.* FROM concord_queue_tally t
        WHERE t.queue_id + 0 = p_id AND t.writer >= coalesce(c.horizon, '0')
        UNION ALL
        SELECT late.* FROM unnest(c.pending) p (writer), LATERAL (
            SELECT t.ctid, t.* FROM concord_queue_tally t
            WHERE t.queue_id + 0 = p_id AND t.writer = p.writer OFFSET 0) late
        -- A transaction that is still open has no visible rows, but may have many index entries.
        WHERE pg_visible_in_snapshot(p.writer, pg_current_snapshot())
        OFFSET 0) r
$$;


-- Return a queue's rows of counts.
-- Called by concord_queue_spans, concord_queue_stats and the merge.
CREATE OR REPLACE FUNCTION concord_queue_depth_rows(p_id bigint) RETURNS TABLE (
    row_id tid, ready bigint, delayed bigint, grouped bigint, in_flight bigint, merged boolean,
    spans int8multirange, has_checkpoint boolean
) LANGUAGE sql STABLE AS $$
    SELECT r.ctid, r.ready, r.delayed, r.grouped, r.in_flight, r.merged, r.spans,
        c.horizon IS NOT NULL
    FROM (SELECT) always LEFT JOIN (
        SELECT newest.horizon, newest.pending FROM (
            SELECT d.horizon, d.pending, d.xmin = d.writer::xid AS is_local
            FROM concord_queue_depth d WHERE d.queue_id = p_id
            ORDER BY d.writer DESC LIMIT concord_queue_rows_max()) newest
        WHERE newest.horizon IS NOT NULL AND newest.is_local LIMIT 1) c ON true,
    LATERAL (
        SELECT d.ctid, d.* FROM concord_queue_depth d
        WHERE d.queue_id = p_id AND d.writer >= coalesce(c.horizon, '0')
        UNION ALL
        SELECT late.* FROM unnest(c.pending) p (writer), LATERAL (
            SELECT d.ctid, d.* FROM concord_queue_depth d
            WHERE d.queue_id = p_id AND d.writer = p.writer OFFSET 0) late
        WHERE pg_visible_in_snapshot(p.writer, pg_current_snapshot())
        OFFSET 0) r
$$;


-- Replace a queue's rows of totals, and those of counts, by their sums. A sum is a checkpoint
-- unless there were too many rows for one call.
-- Called by concord_queue_reserve, concord_queue_merge_depths and MessageCounter.repair().
CREATE OR REPLACE FUNCTION concord_queue_merge(p_id bigint) RETURNS void LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    v_limit CONSTANT int := concord_queue_rows_max();
    v_snapshot pg_snapshot;
    v_horizon xid8;
    v_pending xid8[];
BEGIN
    IF NOT concord_queue_try_lock('merge', p_id) THEN RETURN; END IF;
    -- TRUNCATE locks the messages before the counts, too.
    LOCK TABLE concord_queue_message IN ACCESS SHARE MODE;
    -- The statements below see at least what this snapshot sees. It does not list this transaction.
    SELECT pg_current_snapshot() INTO v_snapshot;
    v_horizon := least(pg_snapshot_xmax(v_snapshot), pg_current_xact_id());
    v_pending := ARRAY(SELECT x FROM pg_snapshot_xip(v_snapshot) x WHERE x < v_horizon);

    WITH gone AS (
        DELETE FROM concord_queue_tally t WHERE t.ctid = ANY (ARRAY(
            SELECT r.row_id FROM concord_queue_tally_rows(p_id) r LIMIT v_limit))
        RETURNING t.*)
    INSERT INTO concord_queue_tally (queue_id, published, acked, dead, expired, purged, moved_in,
        moved_out, redriven, delivered, lapsed, horizon, pending)
    SELECT p_id, sum(published), sum(acked), sum(dead), sum(expired), sum(purged), sum(moved_in),
        sum(moved_out), sum(redriven), sum(delivered), sum(lapsed),
        CASE WHEN count(*) < v_limit THEN v_horizon END, v_pending
    FROM gone HAVING count(*) > 0;

    -- One statement, so that the spans cover the messages of exactly the rows that it deletes.
    WITH gone AS (
        DELETE FROM concord_queue_depth d WHERE d.ctid = ANY (ARRAY(
            SELECT r.row_id FROM concord_queue_depth_rows(p_id) r LIMIT v_limit))
        RETURNING d.*)
    INSERT INTO concord_queue_depth (queue_id, ready, delayed, grouped, in_flight, merged, spans,
        horizon, pending)
    SELECT p_id, coalesce(sum(ready), 0), coalesce(sum(delayed), 0), coalesce(sum(grouped), 0),
        coalesce(sum(in_flight), 0), true,
        concord_queue_trim(p_id, (concord_queue_spans(p_id)).spans),
        CASE WHEN count(*) < v_limit THEN v_horizon END, v_pending
    FROM gone;
END $$;


-- Merge each recently used queue that has several rows of totals or counts. A queue that is missed
-- here is merged after a later use.
-- Called by concord_queue_tidy.
CREATE OR REPLACE FUNCTION concord_queue_merge_depths() RETURNS void LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
BEGIN
    PERFORM concord_queue_merge(recent.queue_id) FROM (
        SELECT DISTINCT n.queue_id FROM (
            SELECT t.queue_id FROM concord_queue_tally t
            WHERE t.id > (SELECT l.id - 300 FROM concord_queue_tally l ORDER BY l.id DESC LIMIT 1)
            ORDER BY t.id LIMIT 300) n
        OFFSET 0) recent
    WHERE EXISTS (SELECT FROM concord_queue_tally_rows(recent.queue_id) OFFSET 1)
        OR EXISTS (SELECT FROM concord_queue_depth_rows(recent.queue_id) OFFSET 1);
END $$;


-- --- Spans ---------------------------------------------------------------------------------------
--
-- A lane is one ordered part of an index of a queue's messages:
--   0 to 10  ready      with the sort -1 to 9, by seq
--   11       arrived    newly arrived in a group, by seq
--   12       delayed    by due time
--   13       in_flight  by the end of the lease
--   14       expiring   not in flight, by expiry
--   15       grouped    in a group and in any stage, by seq
-- A position is a lane and a value in one number, and a span is a range of positions in one lane.
--
-- In any snapshot, the spans of a queue's rows of counts cover all its messages: the trigger adds a
-- message's spans in the statement that writes it, and a merge trims only what it sees to be empty.
-- Scans stay inside the spans, so they skip the messages that left before the last merge.


-- Return the number of a lane, or of the first ready lane. The planner makes it a constant.
CREATE OR REPLACE FUNCTION concord_queue_lane(p_name text) RETURNS int LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE p_name WHEN 'ready' THEN 0 WHEN 'arrived' THEN 11 WHEN 'delayed' THEN 12
        WHEN 'in_flight' THEN 13 WHEN 'expiring' THEN 14 WHEN 'grouped' THEN 15 END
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
    ELSIF p_lane <= 11 THEN
        RETURN (SELECT f.seq FROM concord_queue_bounds(v_spans) b, LATERAL (
            SELECT m.seq FROM concord_queue_message m WHERE m.queue_id = p_id
                AND m.stage = CASE p_lane WHEN 11 THEN 2 ELSE 0 END
                AND m.sort = CASE p_lane WHEN 11 THEN 0 ELSE p_lane - 1 END
                AND m.seq >= b.low AND m.seq < b.high
            ORDER BY m.seq LIMIT 1) f LIMIT 1);
    ELSIF p_lane <= 13 THEN
        RETURN (SELECT f.sort FROM concord_queue_bounds(v_spans) b, LATERAL (
            SELECT m.sort FROM concord_queue_message m WHERE m.queue_id = p_id
                AND m.stage = CASE p_lane WHEN 12 THEN 1 ELSE 4 END
                AND m.sort >= b.low AND m.sort < b.high
            ORDER BY m.sort LIMIT 1) f LIMIT 1);
    ELSIF p_lane = 14 THEN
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


-- --- Repair --------------------------------------------------------------------------------------
--
-- A statement that runs without the triggers, as before the end of a restore, leaves the counts
-- wrong and its messages outside the spans. MessageCounter.repair() calls these functions.


-- Check the first p_limit queues that have messages and an id above p_after, in one snapshot. It
-- reads only the gaps between the spans, so the length of a queue does not matter.
--
--   is_damaged   a message lies outside the spans, or the counts say that the queue is empty
--   is_unmerged  there are more rows of counts than one merge removes
CREATE OR REPLACE FUNCTION concord_queue_inspect(p_after bigint, p_limit int)
RETURNS TABLE (id bigint, name text, is_damaged boolean, is_unmerged boolean)
LANGUAGE plpgsql STABLE SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    v_id bigint := p_after;
    v_counted numeric;
    v_gaps int8multirange;
BEGIN
    FOR inspected IN 1..p_limit LOOP
        SELECT m.queue_id INTO v_id FROM concord_queue_message m
        WHERE m.queue_id > v_id ORDER BY m.queue_id LIMIT 1;
        EXIT WHEN NOT FOUND;
        SELECT coalesce(sum(d.ready + d.delayed + d.grouped + d.in_flight), 0),
            count(*) = concord_queue_rows_max()
        INTO v_counted, is_unmerged
        FROM (SELECT * FROM concord_queue_depth_rows(v_id) LIMIT concord_queue_rows_max()) d;
        v_gaps := concord_queue_all_lanes();
        IF v_counted > 0 OR is_unmerged THEN
            v_gaps := v_gaps - (concord_queue_spans(v_id)).spans;
        END IF;
        id := v_id;
        name := (SELECT q.name FROM concord_queue q WHERE q.id = v_id);
        is_damaged := EXISTS (SELECT FROM concord_queue_bounds(concord_queue_all_lanes()) b
            WHERE concord_queue_first(v_id, v_gaps, b.lane, NULL) IS NOT NULL);
        RETURN NEXT;
    END LOOP;
END $$;


-- Drop a queue's checkpoints, so that the next calls read all rows of counts and scan whole lanes.
CREATE OR REPLACE FUNCTION concord_queue_reset_spans(p_id bigint) RETURNS void
LANGUAGE plpgsql SET jit = off AS $$
BEGIN
    PERFORM concord_queue_lock('merge', p_id);
    UPDATE concord_queue_tally t SET horizon = NULL
    WHERE t.queue_id = p_id AND t.horizon IS NOT NULL;
    UPDATE concord_queue_depth d SET horizon = NULL
    WHERE d.queue_id = p_id AND d.horizon IS NOT NULL;
    PERFORM concord_queue_wake(p_id, 1000);
END $$;


-- Correct a queue's counts, and advance the groups whose next message was overlooked.
--
-- One statement reads the messages and the counts, and adds their difference. An open or prepared
-- transaction is in neither, and brings its own counts when it commits.
CREATE OR REPLACE FUNCTION concord_queue_recount(p_id bigint) RETURNS void
LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    v_stuck_groups text[];
BEGIN
    -- Concurrent calls would each add the difference.
    PERFORM concord_queue_lock('merge', p_id);
    -- TRUNCATE locks the messages before the counts, too.
    LOCK TABLE concord_queue_message IN ACCESS SHARE MODE;
    INSERT INTO concord_queue_depth (queue_id, ready, delayed, grouped, in_flight)
    SELECT p_id, sum(ready), sum(delayed), sum(grouped), sum(in_flight) FROM (
        SELECT count(*) FILTER (WHERE m.stage = 0), count(*) FILTER (WHERE m.stage = 1),
            count(*) FILTER (WHERE m.stage IN (2, 3)), count(*) FILTER (WHERE m.stage = 4)
        FROM concord_queue_message m WHERE m.queue_id = p_id
        UNION ALL
        SELECT -d.ready, -d.delayed, -d.grouped, -d.in_flight FROM concord_queue_depth_rows(p_id) d
    ) parts (ready, delayed, grouped, in_flight);

    v_stuck_groups := ARRAY(SELECT m.grp FROM concord_queue_message m
        WHERE m.queue_id + 0 = p_id AND m.grp > '' GROUP BY m.grp HAVING bool_and(m.stage = 3));
    IF v_stuck_groups <> '{}' THEN
        PERFORM concord_queue_lock('group', p_id);
        PERFORM concord_queue_wake(p_id,
            concord_queue_free(p_id, v_stuck_groups, concord_now_us()));
    END IF;
END $$;


-- --- No longer called ----------------------------------------------------------------------------


-- Advance one group, as concord_queue_free does. Returns 1 if a message became ready or delayed,
-- and otherwise 0.
-- Only the concord_queue_free of Concord 0.1.0 calls it, which may be running during an upgrade.
CREATE OR REPLACE FUNCTION concord_queue_place(p_id bigint, p_group text, p_now bigint) RETURNS int
LANGUAGE plpgsql AS $$
DECLARE
    v_seq bigint;
BEGIN
    IF EXISTS (SELECT FROM concord_queue_message m WHERE m.queue_id + 0 = p_id
        AND m.grp = p_group AND m.grp > '' AND m.stage IN (0, 1, 4)) THEN RETURN 0; END IF;
    SELECT min(n.seq) INTO v_seq FROM (VALUES (2), (3)) s (stage), LATERAL (
        SELECT m.seq FROM concord_queue_message m
        WHERE m.queue_id + 0 = p_id AND m.grp = p_group AND m.grp > '' AND m.stage = s.stage
        ORDER BY m.seq LIMIT 1) n;
    UPDATE concord_queue_message m SET
        stage = CASE WHEN m.due_us > p_now THEN 1 ELSE 0 END,
        sort = CASE WHEN m.due_us > p_now THEN m.due_us ELSE 9 - m.priority END
    WHERE m.queue_id + 0 = p_id AND m.grp = p_group AND m.grp > '' AND m.stage IN (2, 3)
        AND m.seq = v_seq;
    RETURN CASE WHEN FOUND THEN 1 ELSE 0 END;
END $$;


-- Lock the next message of a group, and return its row id. Returns NULL if the group is empty, or
-- already has a message that is ready, delayed or in flight.
-- Only the concord_queue_free of Concord 0.3.0 calls it, which may be running during an upgrade.
CREATE OR REPLACE FUNCTION concord_queue_next_of_group(p_id bigint, p_group text) RETURNS tid
LANGUAGE plpgsql AS $$
DECLARE
    v_stage smallint;
    v_seq bigint;
BEGIN
    -- One lookup per stage: with `stage IN (...)`, the planner may read the whole group instead.
    SELECT s.stage, n.seq INTO v_stage, v_seq FROM (VALUES (0), (1), (2), (3), (4)) s (stage),
    LATERAL (
        SELECT m.seq FROM concord_queue_message m
        WHERE m.queue_id + 0 = p_id AND m.grp = p_group AND m.grp > '' AND m.stage = s.stage
        ORDER BY m.seq LIMIT 1) n
    ORDER BY s.stage IN (2, 3), n.seq LIMIT 1;
    IF NOT FOUND OR v_stage NOT IN (2, 3) THEN RETURN NULL; END IF;
    RETURN (SELECT m.ctid FROM concord_queue_message m WHERE m.queue_id + 0 = p_id
        AND m.grp = p_group AND m.grp > '' AND m.stage = v_stage AND m.seq = v_seq FOR UPDATE);
END $$;
