-- Enforcing max_length, and the capacity that transactions reserve.
-- ../functions.sql has the overview, and explains the stages and names.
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
    v_first bigint := concord_queue_first(p_id, (concord_queue_spans(p_id)).spans,
        concord_queue_lane('expiring'), p_now);
BEGIN
    RETURN (SELECT count(*) FROM concord_queue_message m WHERE m.queue_id + 0 = p_id
        AND m.expires_us > 0 AND m.expires_us BETWEEN v_first AND p_now AND m.taken_by = '');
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
