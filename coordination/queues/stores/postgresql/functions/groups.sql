-- Message groups, and the queue's advisory locks.
-- ../functions.sql has the overview, and explains the stages and names.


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
                concord_queue_trim(p_id, s.spans * concord_queue_lanes(
                    concord_queue_lane('grouped'), concord_queue_lane('grouped')))) b)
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
