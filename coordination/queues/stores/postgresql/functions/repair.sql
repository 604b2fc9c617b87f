-- Finding and correcting wrong counts and spans.
-- ../functions.sql has the overview, and explains the stages and names.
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
