-- Running counts of each queue's messages, and bounded work on expired messages. The locks, the
-- stages and the arguments are described in 0009_queues.sql.

-- A queue's counts are the sum of its rows. Each statement that changes them inserts a row instead
-- of updating a shared one, so transactions neither wait for nor conflict with each other.
CREATE TABLE IF NOT EXISTS concord_queue_depth (
    queue_id bigint NOT NULL,
    ready bigint NOT NULL,
    delayed bigint NOT NULL,
    grouped bigint NOT NULL,
    in_flight bigint NOT NULL,
    merged boolean NOT NULL DEFAULT false
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);
CREATE INDEX IF NOT EXISTS concord_queue_depth_queue ON concord_queue_depth (queue_id);
CREATE INDEX IF NOT EXISTS concord_queue_depth_unmerged ON concord_queue_depth (merged)
    WHERE NOT merged;
-- Without a primary key, logical replication would reject every DELETE.
ALTER TABLE concord_queue_depth REPLICA IDENTITY FULL;


-- concord_queue_track_depth: record how one statement changed the counts.
CREATE OR REPLACE FUNCTION concord_queue_track_depth() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    CASE TG_OP
    WHEN 'INSERT' THEN
        INSERT INTO concord_queue_depth
        SELECT queue_id, sum((stage = 0)::int), sum((stage = 1)::int),
            sum((stage IN (2, 3))::int), sum((stage = 4)::int)
        FROM new_rows GROUP BY queue_id;
    WHEN 'DELETE' THEN
        INSERT INTO concord_queue_depth
        SELECT queue_id, -sum((stage = 0)::int), -sum((stage = 1)::int),
            -sum((stage IN (2, 3))::int), -sum((stage = 4)::int)
        FROM old_rows GROUP BY queue_id;
    WHEN 'UPDATE' THEN
        INSERT INTO concord_queue_depth
        SELECT * FROM (
            SELECT queue_id, sum(n * (stage = 0)::int) AS ready, sum(n * (stage = 1)::int) AS delayed,
                sum(n * (stage IN (2, 3))::int) AS grouped, sum(n * (stage = 4)::int) AS in_flight
            FROM (SELECT queue_id, stage, 1 AS n FROM new_rows
                UNION ALL SELECT queue_id, stage, -1 FROM old_rows) r
            GROUP BY queue_id) c
        WHERE (ready, delayed, grouped, in_flight) <> (0, 0, 0, 0);
    WHEN 'TRUNCATE' THEN
        -- The lock waits for a merge, whose new row the DELETE would miss.
        LOCK TABLE concord_queue_depth IN EXCLUSIVE MODE;
        DELETE FROM concord_queue_depth;
    END CASE;
    RETURN NULL;
END $$;

CREATE OR REPLACE TRIGGER concord_queue_depth_insert AFTER INSERT ON concord_queue_message
    REFERENCING NEW TABLE AS new_rows EXECUTE FUNCTION concord_queue_track_depth();
CREATE OR REPLACE TRIGGER concord_queue_depth_update AFTER UPDATE ON concord_queue_message
    REFERENCING OLD TABLE AS old_rows NEW TABLE AS new_rows
    EXECUTE FUNCTION concord_queue_track_depth();
CREATE OR REPLACE TRIGGER concord_queue_depth_delete AFTER DELETE ON concord_queue_message
    REFERENCING OLD TABLE AS old_rows EXECUTE FUNCTION concord_queue_track_depth();
CREATE OR REPLACE TRIGGER concord_queue_depth_truncate AFTER TRUNCATE ON concord_queue_message
    EXECUTE FUNCTION concord_queue_track_depth();


-- concord_queue_merge_depths: replace the rows of recently changed queues by one row each, or by
-- none if the queue is empty.
CREATE OR REPLACE FUNCTION concord_queue_merge_depths() RETURNS void LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    v_queues bigint[] := ARRAY(SELECT DISTINCT n.queue_id FROM (
        SELECT d.queue_id FROM concord_queue_depth d WHERE NOT d.merged LIMIT 2000) n);
BEGIN
    WITH gone AS (
        DELETE FROM concord_queue_depth a WHERE a.ctid = ANY (ARRAY(
            SELECT b.ctid FROM concord_queue_depth b WHERE b.queue_id = ANY (v_queues)
            LIMIT 4000 FOR UPDATE SKIP LOCKED))
        RETURNING a.*)
    INSERT INTO concord_queue_depth
    SELECT queue_id, sum(ready), sum(delayed), sum(grouped), sum(in_flight), true
    FROM gone GROUP BY queue_id
    HAVING (sum(ready), sum(delayed), sum(grouped), sum(in_flight)) <> (0, 0, 0, 0);
END $$;


-- concord_queue_tidy: delete expired results, dedup ids and waiters, and merge totals and counts.
CREATE OR REPLACE FUNCTION concord_queue_tidy() RETURNS void LANGUAGE plpgsql
-- A sequential scan would compare every row with each of the thousands of row ids.
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    v_now bigint := concord_now_us();
    -- The recently used queues that have several rows of totals. A queue that is missed here is
    -- merged after a later use.
    v_queues bigint[] := ARRAY(SELECT r.queue_id FROM (
            SELECT DISTINCT n.queue_id FROM (
                SELECT t.queue_id FROM concord_queue_tally t ORDER BY t.id DESC LIMIT 300) n) r
        WHERE EXISTS (SELECT FROM concord_queue_tally t WHERE t.queue_id = r.queue_id OFFSET 1));
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true);
    DELETE FROM concord_queue_answer a WHERE a.ctid = ANY (ARRAY(
        SELECT b.ctid FROM concord_queue_answer b WHERE b.until_us <= v_now
        ORDER BY b.until_us LIMIT 1000 FOR UPDATE SKIP LOCKED));
    DELETE FROM concord_queue_dedup a WHERE a.ctid = ANY (ARRAY(
        SELECT b.ctid FROM concord_queue_dedup b WHERE b.until_us <= v_now
        ORDER BY b.until_us LIMIT 1000 FOR UPDATE SKIP LOCKED));
    DELETE FROM concord_queue_waiter a WHERE a.ctid = ANY (ARRAY(
        SELECT b.ctid FROM concord_queue_waiter b WHERE b.until_us <= v_now
        LIMIT 1000 FOR UPDATE SKIP LOCKED));
    WITH gone AS (
        DELETE FROM concord_queue_tally a WHERE a.ctid = ANY (ARRAY(
            SELECT b.ctid FROM concord_queue_tally b WHERE b.queue_id = ANY (v_queues)
            LIMIT 2000 FOR UPDATE SKIP LOCKED))
        RETURNING a.*)
    INSERT INTO concord_queue_tally (queue_id, published, acked, dead, expired, purged, moved_in,
        moved_out, redriven, delivered, lapsed)
    SELECT g.queue_id, sum(g.published), sum(g.acked), sum(g.dead), sum(g.expired),
        sum(g.purged), sum(g.moved_in), sum(g.moved_out), sum(g.redriven), sum(g.delivered),
        sum(g.lapsed)
    FROM gone g GROUP BY g.queue_id;
    PERFORM concord_queue_merge_depths();
END $$;


-- concord_queue_next_of_group: lock the message that is next in its group. The caller holds the
-- lock of the queue's groups.
--   → its row, or NULL if the group is empty or has a ready, delayed or reserved message
CREATE OR REPLACE FUNCTION concord_queue_next_of_group(p_id bigint, p_group text) RETURNS tid
LANGUAGE plpgsql AS $$
DECLARE
    v_stage smallint;
    v_seq bigint;
BEGIN
    -- One lookup per stage: with `stage IN (...)`, the planner may read the whole group instead.
    SELECT s.stage, n.seq INTO v_stage, v_seq FROM (VALUES (0), (1), (2), (3), (4)) s (stage), LATERAL (
        SELECT m.seq FROM concord_queue_message m
        WHERE m.queue_id + 0 = p_id AND m.grp = p_group AND m.grp > '' AND m.stage = s.stage
        ORDER BY m.seq LIMIT 1) n
    ORDER BY s.stage IN (2, 3), n.seq LIMIT 1;
    IF NOT FOUND OR v_stage NOT IN (2, 3) THEN RETURN NULL; END IF;
    RETURN (SELECT m.ctid FROM concord_queue_message m WHERE m.queue_id + 0 = p_id
        AND m.grp = p_group AND m.grp > '' AND m.stage = v_stage AND m.seq = v_seq FOR UPDATE);
END $$;


-- concord_queue_free: make the next message of each of these groups ready or delayed. One statement
-- updates them all, so that they add one row to the counts.
--   → the number of messages
CREATE OR REPLACE FUNCTION concord_queue_free(p_id bigint, p_groups text[], p_now bigint) RETURNS int
LANGUAGE plpgsql SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
    v_rows tid[] := array_remove(ARRAY(SELECT concord_queue_next_of_group(p_id, g.name)
        FROM (SELECT DISTINCT unnest(p_groups) AS name) g WHERE g.name > ''), NULL);
BEGIN
    IF v_rows <> '{}' THEN
        UPDATE concord_queue_message m SET
            stage = CASE WHEN m.due_us > p_now THEN 1 ELSE 0 END,
            sort = CASE WHEN m.due_us > p_now THEN m.due_us ELSE 9 - m.priority END
        WHERE m.ctid = ANY (v_rows);
    END IF;
    RETURN cardinality(v_rows);
END $$;


-- concord_queue_bring_on: apply a bounded number of the changes that are due: expired leases,
-- expired messages, delays that are over, and new messages of groups.
--   → false if there are dead letters, but their queue is not declared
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
BEGIN
    v_locked := EXISTS (SELECT FROM concord_queue_message m WHERE m.queue_id = q.id
            AND m.stage = 2)
        OR EXISTS (SELECT FROM concord_queue_message m WHERE m.queue_id = q.id AND m.stage = 4
            AND m.sort <= p_now AND m.grp <> '')
        -- Only among the expired messages that this call deletes.
        OR EXISTS (SELECT FROM (
            SELECT m.grp FROM concord_queue_message m WHERE m.queue_id + 0 = q.id
                AND m.expires_us > 0 AND m.expires_us <= p_now AND m.taken_by = ''
            ORDER BY m.expires_us LIMIT 1000) e WHERE e.grp <> '');
    IF v_locked THEN PERFORM concord_queue_lock('group', q.id); END IF;

    -- A message whose lease expired is delivered first and alone: it may have crashed its consumer.
    v_rows := ARRAY(SELECT m.ctid FROM concord_queue_message m
        WHERE m.queue_id = q.id AND m.stage = 4 AND m.sort <= p_now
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
    IF p_max_attempts > 0 THEN
        SELECT array_agg(t.ctid), array_agg(t.grp) INTO v_rows, v_more FROM (
            SELECT m.ctid, m.grp FROM concord_queue_message m
            WHERE m.queue_id = q.id AND m.stage = 4 AND m.sort <= p_now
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

    v_groups := v_groups || concord_queue_expire(q, p_node, p_op, p_now, v_locked);

    v_rows := ARRAY(SELECT m.ctid FROM concord_queue_message m
        WHERE m.queue_id = q.id AND m.stage = 1 AND m.sort <= p_now
        ORDER BY m.sort LIMIT 1000 FOR UPDATE SKIP LOCKED);
    IF v_rows <> '{}' THEN
        UPDATE concord_queue_message m SET stage = 0, sort = 9 - m.priority
            WHERE m.ctid = ANY (v_rows);
    END IF;

    IF v_locked THEN
        WITH seen AS (
            UPDATE concord_queue_message m SET stage = 3 WHERE m.ctid = ANY (ARRAY(
                SELECT a.ctid FROM concord_queue_message a
                WHERE a.queue_id = q.id AND a.stage = 2 ORDER BY a.sort, a.seq LIMIT 1000))
            RETURNING m.grp)
        SELECT v_groups || array_agg(s.grp) INTO v_groups FROM seen s;
        PERFORM concord_queue_free(q.id, v_groups, p_now);
    END IF;
    RETURN true;
END $$;


-- concord_queue_reserve: reserve messages, or register a waiter if there are none.
--   → answer: 'undeclared' | 'ok'; look_us: when to poll again, 0 if more expired messages must be
--     deleted first; taken: the messages, as lines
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
    v_ids text[];
    v_attempts int[];
BEGIN
    answer := 'undeclared';
    SELECT * INTO q FROM concord_queue r WHERE r.name = p_queue;
    IF NOT FOUND THEN RETURN; END IF;
    v_said := concord_queue_told(q.id, p_op, v_now);
    IF v_said IS NOT NULL THEN
        answer := 'ok';
        look_us := 60000000;
        SELECT string_agg(concat_ws(E'\n', m.seq, m.message, m.attempts, m.priority, m.published_us,
                m.expires_us, m.suspect::int, m.grp, m.source, m.error, m.headers, m.body), E'\n' ORDER BY m.seq) INTO taken
        FROM concord_queue_message m WHERE m.seq + 0 = ANY (string_to_array(v_said, ' ')::bigint[])
            AND m.taken_by > '' AND m.taken_by = p_op AND m.queue_id + 0 = q.id;
        RETURN;
    END IF;
    IF EXISTS (SELECT FROM concord_queue_message m WHERE m.queue_id = q.id AND m.stage = 4
            AND m.sort <= v_now)
        OR EXISTS (SELECT FROM concord_queue_message m WHERE m.queue_id = q.id AND m.stage = 1
            AND m.sort <= v_now)
        OR EXISTS (SELECT FROM concord_queue_message m WHERE m.queue_id = q.id AND m.stage = 2)
        OR EXISTS (SELECT FROM concord_queue_message m WHERE m.queue_id + 0 = q.id
            AND m.expires_us > 0 AND m.expires_us <= v_now AND m.taken_by = '') THEN
        IF NOT concord_queue_bring_on(q, p_node, p_op, v_now, p_max_attempts, p_dead) THEN
            RETURN;
        END IF;
    END IF;
    answer := 'ok';
    IF NOT q.consuming_paused THEN
        SELECT array_agg(t.ctid), min(t.sort) INTO v_rows, v_first FROM (
            -- More may have expired than one call deletes, so up to 100 are skipped. Only the rows
            -- that the outer query reads are locked.
            SELECT f.ctid, f.sort FROM (
                SELECT m.ctid, m.sort, m.expires_us FROM concord_queue_message m
                WHERE m.queue_id = q.id AND m.stage = 0
                ORDER BY m.sort, m.seq LIMIT p_count + 100 FOR UPDATE SKIP LOCKED) f
            WHERE f.expires_us = 0 OR f.expires_us > v_now LIMIT p_count) t;
        IF v_first < 0 THEN
            v_rows := v_rows[1:1];
        END IF;
    END IF;
    IF v_rows IS NULL THEN
        look_us := 0;
        -- A live message may be behind expired ones.
        IF NOT q.consuming_paused AND EXISTS (SELECT FROM concord_queue_message m
            WHERE m.queue_id + 0 = q.id AND m.expires_us > 0 AND m.expires_us <= v_now
                AND m.taken_by = '') THEN RETURN; END IF;
        look_us := concord_queue_wait(q.id, p_op, p_channel, p_stay_us, v_now);
        RETURN;
    END IF;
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
