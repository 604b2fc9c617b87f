-- Saved results and events.
-- ../functions.sql has the overview, and explains the stages and names.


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
