-- Reserving and settling messages, and extending their leases.
-- ../functions.sql has the overview, and explains the stages and names.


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
                SELECT r.* FROM concord_queue_bounds(s.spans * concord_queue_lanes(
                    concord_queue_lane('ready'), concord_queue_lane('last_ready'))) b,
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
        IF NOT q.consuming_paused AND
            concord_queue_first(q.id, v_spans, concord_queue_lane('expiring'), v_now) IS NOT NULL
        THEN
            RETURN;
        END IF;
        look_us := concord_queue_wait(q.id, p_op, p_channel, p_stay_us, v_now);
        -- Poll earlier if a delay or a lease ends.
        look_us := greatest(0, least(look_us,
            concord_queue_first(q.id, v_spans, concord_queue_lane('delayed'), v_now + look_us)
                - concord_now_us(),
            concord_queue_first(q.id, v_spans, concord_queue_lane('in_flight'), v_now + look_us)
                - concord_now_us()));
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
