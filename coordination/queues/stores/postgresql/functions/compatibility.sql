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
