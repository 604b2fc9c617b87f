-- Registering and notifying the consumers that wait for a message.
-- ../functions.sql has the overview, and explains the stages and names.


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


-- Notify up to p_count waiters of the queue with this name.
-- Called by the store after the commit of a caller's transaction that published messages.
CREATE OR REPLACE FUNCTION concord_queue_wake_by_name(p_queue text, p_count int) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true);
    PERFORM concord_queue_wake(q.id, p_count) FROM concord_queue q WHERE q.name = p_queue;
END $$;
