-- Makes joining a lock's queue and handing the lock over independent of the queue's length, and adds
-- the heartbeat of waiters. The rules at the top of 0004_locks.sql still apply.
--
-- A claim has a token exactly if it is not waiting, so each is in one of two partial indexes. Queries
-- select an index by `token IS [NOT] NULL` and its order. The table is nearly empty when most plans
-- are made, so the settings at the end of this file rule out the plans that read a whole queue.
--
-- concord_lock_take and concord_lock_admits stay for the calls that are running during the migration.

CREATE INDEX IF NOT EXISTS concord_lock_claim_queue ON concord_lock_claim (lock_id, position)
    WHERE token IS NULL;
CREATE INDEX IF NOT EXISTS concord_lock_claim_holders ON concord_lock_claim (lock_id, token)
    WHERE token IS NOT NULL;


-- concord_lock_key: the name of a lock's events. PostgreSQL inlines this form. With concat_ws, which
-- is not immutable, it would parse and plan the function for each event.
CREATE OR REPLACE FUNCTION concord_lock_key(p_node text, p_kind text, p_name text) RETURNS text
LANGUAGE sql IMMUTABLE AS $$
    SELECT split_part(p_node, ' ', 1) || ' ' || p_kind || ' ' || p_name
$$;


-- concord_lock_serve: hand the lock to the waiters at the head of the queue that can have it now, by
-- the rules of core/grant_rules.py. Expired claims are removed once one of them is in the way.
CREATE OR REPLACE FUNCTION concord_lock_serve(
    INOUT r concord_lock, p_now bigint, p_call text, p_ttl_ms bigint, p_node text
) LANGUAGE plpgsql AS $$
DECLARE
    head concord_lock_claim;
    party concord_lock_claim;
    v_holders int;
    v_all_shared boolean;
    v_expiry bigint;
    v_place int;
BEGIN
    LOOP
        SELECT count(*), coalesce(bool_and(h.mode = 'shared'), true), min(h.until_us)
        INTO v_holders, v_all_shared, v_expiry FROM (
            SELECT c.mode, c.until_us FROM concord_lock_claim c
            WHERE c.lock_id = r.id AND c.token IS NOT NULL ORDER BY c.token) h;
        EXIT WHEN v_holders = 0 OR v_expiry > p_now;
        r := concord_lock_clear(r, p_now, p_node);
    END LOOP;
    LOOP
        SELECT * INTO head FROM concord_lock_claim c
            WHERE c.lock_id = r.id AND c.token IS NULL ORDER BY c.position LIMIT 1;
        EXIT WHEN NOT FOUND;
        IF head.until_us <= p_now THEN
            r := concord_lock_clear(r, p_now, p_node);
        ELSIF head.mode = 'party' THEN
            -- Positions are distinct versions, so their range limits the number of waiters.
            EXIT WHEN head.capacity > r.version + 2 - head.position;
            r := concord_lock_clear(r, p_now, p_node);
            EXIT WHEN head.capacity > (SELECT count(*) FROM concord_lock_claim c
                WHERE c.lock_id = r.id AND c.token IS NULL);
            v_place := 0;
            FOR party IN SELECT * FROM concord_lock_claim c WHERE c.lock_id = r.id
                AND c.token IS NULL ORDER BY c.position LIMIT head.capacity LOOP
                r := concord_lock_give(r, party, v_place, p_now, p_call, p_ttl_ms, p_node);
                v_place := v_place + 1;
            END LOOP;
        ELSE
            EXIT WHEN NOT (CASE head.mode WHEN 'shared' THEN v_all_shared
                WHEN 'permit' THEN v_holders < head.capacity ELSE v_holders = 0 END);
            r := concord_lock_give(r, head, 0, p_now, p_call, p_ttl_ms, p_node);
            EXIT WHEN head.mode = 'exclusive';
            v_holders := v_holders + 1;
        END IF;
    END LOOP;
END $$;


-- concord_lock_save: write the lock's row. The arguments are as in the model `LockRow`.
CREATE OR REPLACE FUNCTION concord_lock_save(r concord_lock, p_sole text, p_ends_us bigint)
RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    UPDATE concord_lock l
        SET token = r.token, version = r.version, sole = p_sole, ends_us = p_ends_us
    WHERE l.id = r.id;
END $$;


-- concord_lock_settle: write the lock's row, with the summary of its claims.
CREATE OR REPLACE FUNCTION concord_lock_settle(r concord_lock, p_now bigint) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    v_count int;
    v_call text;
    v_state text;
    v_until bigint;
BEGIN
    SELECT count(*), min(x.call), min(x.state), min(x.until_us)
    INTO v_count, v_call, v_state, v_until FROM (
        SELECT c.call, c.state, c.until_us FROM concord_lock_claim c
        WHERE c.lock_id = r.id ORDER BY c.call LIMIT 2) x;
    IF v_count = 1 AND v_state = 'held' THEN
        PERFORM concord_lock_save(r, v_call, v_until);
    ELSE
        PERFORM concord_lock_save(r, CASE WHEN v_count = 0 THEN '' END, p_now);
    END IF;
END $$;


-- concord_lock_acquire: take the lock, join its queue, or poll an earlier call with the same id.
--   p_call         the request id; a retry gets the first result
--   p_stay_ms      how long to stay queued without a heartbeat; 0 does not queue
--   p_patience_ms  the caller's deadline
--   → held (place: the index of a party) · waiting · busy (until: when the first lease expires)
--   Raises CL001 if the request has finished, CL002 after the deadline, and CL003 with the number of
--   parties that the barrier's waiters passed, if it differs.
CREATE OR REPLACE FUNCTION concord_lock_acquire(
    p_kind text, p_name text, p_call text, p_mode text, p_capacity int, p_ttl_ms bigint,
    p_stay_ms bigint, p_patience_ms bigint, p_owner text, p_context text,
    p_metadata text, p_channel text, p_node text
) RETURNS TABLE (
    answer text, token bigint, since_us bigint, until_us bigint, now_us bigint,
    revoked_at_us bigint, place int
) LANGUAGE plpgsql AS $$
DECLARE
    r concord_lock := concord_lock_open(p_kind, p_name, p_node);
    v_now bigint := concord_now_us();
    mine concord_lock_claim;
    v_new boolean;
    v_parties int;
    v_exclusive boolean;
BEGIN
    IF clock_timestamp() > statement_timestamp() + p_patience_ms * interval '1 millisecond' THEN
        -- The caller left while this call waited for the row.
        RAISE EXCEPTION 'the row of % came too late', p_name USING ERRCODE = 'CL002';
    END IF;
    IF r.sole IS DISTINCT FROM '' THEN
        SELECT * INTO mine FROM concord_lock_claim c WHERE c.lock_id = r.id AND c.call = p_call;
        IF mine.until_us <= v_now AND (mine.state <> 'waiting' OR p_stay_ms = 0) THEN
            r := concord_lock_clear(r, v_now, p_node);
            SELECT * INTO mine FROM concord_lock_claim c WHERE c.lock_id = r.id AND c.call = p_call;
        END IF;
    END IF;
    v_new := mine.call IS NULL;
    IF v_new THEN
        -- "+ 0" keeps the planner from using the index on until_us.
        PERFORM FROM concord_lock_answer a
            WHERE a.lock_id = r.id AND a.call = p_call AND a.until_us + 0 > v_now;
        IF FOUND THEN
            RAISE EXCEPTION 'call % is over', p_call USING ERRCODE = 'CL001';
        END IF;
    END IF;

    IF r.sole = '' AND p_mode <> 'party' THEN
        r.token := greatest(v_now, r.token + 1);
        INSERT INTO concord_lock_claim AS c (lock_id, call, position, mode, capacity, state, token,
            since_us, until_us, place, owner, context, metadata, channel)
        VALUES (r.id, p_call, r.version + 1, p_mode, p_capacity, 'held', r.token, v_now,
            v_now + p_ttl_ms * 1000, 0, p_owner, p_context, p_metadata, '') RETURNING c.* INTO mine;
        r := concord_lock_tell(r, 'lock.granted', p_node, concord_lock_holding(mine));
        PERFORM concord_lock_save(r, p_call, mine.until_us);
    ELSIF mine.state = 'handed' THEN
        -- This call confirms the handover, so the full lease starts now.
        UPDATE concord_lock_claim c SET state = 'held', until_us = v_now + p_ttl_ms * 1000
        WHERE c.lock_id = r.id AND c.call = p_call RETURNING c.* INTO mine;
        r := concord_lock_tell(r, 'lock.granted', p_node, concord_lock_holding(mine));
        PERFORM concord_lock_save(r, NULL, v_now);
    ELSIF mine.state IS DISTINCT FROM 'held' THEN
        IF v_new AND p_mode = 'party' THEN
            SELECT c.capacity INTO v_parties FROM concord_lock_claim c
            WHERE c.lock_id = r.id AND c.token IS NULL AND c.until_us > v_now
            ORDER BY c.position LIMIT 1;
            IF v_parties <> p_capacity THEN
                RAISE EXCEPTION '%', v_parties USING ERRCODE = 'CL003';
            END IF;
        END IF;
        IF v_new THEN
            INSERT INTO concord_lock_claim AS c (lock_id, call, position, mode, capacity, state,
                since_us, until_us, place, owner, context, metadata, channel)
            VALUES (r.id, p_call, r.version + 1, p_mode, p_capacity, 'waiting', v_now,
                v_now + greatest(p_stay_ms, 1) * 1000, 0, p_owner, p_context, p_metadata, p_channel)
            RETURNING c.* INTO mine;
        ELSIF p_stay_ms > 0 THEN
            UPDATE concord_lock_claim c SET until_us = v_now + p_stay_ms * 1000, channel = p_channel
            WHERE c.lock_id = r.id AND c.call = p_call;
        END IF;
        SELECT c.mode = 'exclusive' AND c.until_us > v_now, c.until_us INTO v_exclusive, until_us
        FROM concord_lock_claim c
        WHERE c.lock_id = r.id AND c.token IS NOT NULL ORDER BY c.token LIMIT 1;
        -- Nothing can change behind a live exclusive holder.
        IF v_exclusive IS NOT TRUE THEN
            r := concord_lock_serve(r, v_now, p_call, p_ttl_ms, p_node);
            SELECT * INTO mine FROM concord_lock_claim c WHERE c.lock_id = r.id AND c.call = p_call;
            SELECT min(h.until_us) INTO until_us FROM (SELECT c.until_us FROM concord_lock_claim c
                WHERE c.lock_id = r.id AND c.token IS NOT NULL ORDER BY c.token) h;
        END IF;
        IF v_new AND mine.state = 'waiting' AND p_stay_ms = 0 THEN
            DELETE FROM concord_lock_claim c WHERE c.lock_id = r.id AND c.call = p_call;
            PERFORM concord_lock_settle(r, v_now);
        ELSE
            IF v_new AND mine.state = 'waiting' THEN
                r := concord_lock_tell(r, 'lock.waiting', p_node, concord_lock_holding(mine));
            END IF;
            PERFORM concord_lock_save(r, NULL, v_now);
        END IF;
    END IF;

    now_us := v_now;
    IF mine.state = 'held' THEN
        answer := 'held';
        token := mine.token;
        since_us := mine.since_us;
        until_us := mine.until_us;
        revoked_at_us := mine.revoked_at_us;
        place := mine.place;
    ELSE
        PERFORM set_config('synchronous_commit', 'off', true);
        answer := CASE WHEN v_new AND p_stay_ms = 0 THEN 'busy' ELSE 'waiting' END;
        place := 1;  -- the first release expects a position here
    END IF;
    RETURN NEXT;
END $$;


-- concord_lock_release: release the lock or leave its queue, and hand the lock to the next waiter.
--   p_kept_ms  how long the result is remembered
--   p_said     details for the event
--   → 'released' | 'left' (it was waiting) | 'lost' (it expired, or was never granted)
CREATE OR REPLACE FUNCTION concord_lock_release(
    p_kind text, p_name text, p_call text, p_kept_ms bigint, p_said jsonb, p_node text
) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    r concord_lock := concord_lock_open(p_kind, p_name, p_node);
    v_now bigint := concord_now_us();
    v_token bigint := r.token;
    mine concord_lock_claim;
    v_answer text;
    v_remembered text;
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true);
    -- A waiter leaves as the caller, even if its TTL has passed.
    DELETE FROM concord_lock_claim c WHERE c.lock_id = r.id AND c.call = p_call
        AND (c.until_us > v_now OR c.state = 'waiting') RETURNING c.* INTO mine;
    IF mine.state = 'waiting' THEN
        v_answer := 'left';
        r := concord_lock_tell(r, 'lock.gave_up', p_node,
            jsonb_build_object('id', p_call, 'owner', mine.owner) || p_said);
    ELSIF FOUND THEN
        v_answer := 'released';
        r := concord_lock_tell(r, 'lock.released', p_node,
            jsonb_build_object('id', p_call, 'token', mine.token, 'owner', mine.owner) || p_said);
    ELSE
        r := concord_lock_clear(r, v_now, p_node);
        SELECT a.said INTO v_remembered FROM concord_lock_answer a
            WHERE a.lock_id = r.id AND a.call = p_call AND a.until_us + 0 > v_now;
        v_answer := CASE WHEN v_remembered IN ('released', 'left') THEN v_remembered ELSE 'lost' END;
        IF v_answer = 'lost' THEN
            r := concord_lock_tell(r, 'lock.release_refused', p_node,
                jsonb_build_object('id', p_call));
        END IF;
    END IF;
    IF v_answer IS DISTINCT FROM v_remembered THEN
        -- A delayed duplicate of the acquire call must not be granted.
        PERFORM concord_lock_remember(r.id, p_call, v_answer, v_now + p_kept_ms * 1000);
    END IF;
    IF r.sole = p_call THEN
        PERFORM concord_lock_save(r, '', v_now);
    ELSE
        r := concord_lock_serve(r, v_now, NULL, 0, p_node);
        IF r.token > v_token THEN  -- the lock was handed over
            PERFORM concord_lock_save(r, NULL, v_now);
        ELSE
            PERFORM concord_lock_settle(r, v_now);
        END IF;
    END IF;
    IF random() < 0.02 THEN
        PERFORM concord_lock_tidy(60000, p_node);
    END IF;
    RETURN v_answer;
END $$;


-- concord_lock_renew: restart the leases that are still held.
--   p_requests  [{n, kind, name, call, ttl_ms}]
--   → one row for each lease that is held; the others are lost
CREATE OR REPLACE FUNCTION concord_lock_renew(p_requests jsonb, p_node text) RETURNS TABLE (
    n int, token bigint, since_us bigint, until_us bigint, now_us bigint, revoked_at_us bigint,
    place int
) LANGUAGE plpgsql AS $$
DECLARE
    r concord_lock;
    c concord_lock_claim;
    x record;
    v_version bigint;
BEGIN
    FOR x IN SELECT * FROM jsonb_to_recordset(p_requests) AS
        q(n int, kind text, name text, call text, ttl_ms bigint) ORDER BY q.kind, q.name, q.n LOOP
        SELECT * INTO r FROM concord_lock l
            WHERE l.kind = x.kind AND l.name = x.name FOR NO KEY UPDATE;
        CONTINUE WHEN NOT FOUND;
        now_us := concord_now_us();
        v_version := r.version;
        r := concord_lock_clear(r, now_us, p_node);
        IF r.version > v_version THEN
            r := concord_lock_serve(r, now_us, NULL, 0, p_node);
        END IF;
        SELECT * INTO c FROM concord_lock_claim y
            WHERE y.lock_id = r.id AND y.call = x.call AND y.state <> 'waiting';
        IF FOUND THEN
            IF c.revoked_at_us IS NULL OR now_us < c.revoked_at_us THEN
                -- Never shorten a lease, because the holder may not receive this reply.
                c.until_us := greatest(c.until_us,
                    least(now_us + x.ttl_ms * 1000, c.revoked_at_us));
                UPDATE concord_lock_claim y SET until_us = c.until_us
                    WHERE y.lock_id = r.id AND y.call = x.call;
                r := concord_lock_tell(r, 'lock.renewed', p_node,
                    jsonb_build_object('id', x.call, 'token', c.token, 'owner', c.owner,
                        'until', c.until_us));
            END IF;
            RETURN QUERY SELECT x.n, c.token, c.since_us, c.until_us, now_us, c.revoked_at_us,
                c.place;
        END IF;
        PERFORM concord_lock_settle(r, now_us);
    END LOOP;
END $$;


-- concord_lock_heartbeat: restart the TTL of one process's waiters. It locks no row of concord_lock
-- and skips locked claims, so it never waits and cannot deadlock.
--   p_waiters  [{kind, name, calls}]
--   → for each resource, in order: when a holder or the first waiter expires, and the calls that are
--     no longer waiting
CREATE OR REPLACE FUNCTION concord_lock_heartbeat(p_waiters jsonb, p_stay_ms bigint)
RETURNS TABLE (lock_id bigint, until_us bigint, now_us bigint, to_wake jsonb)
LANGUAGE plpgsql AS $$
DECLARE
    v_now bigint := concord_now_us();
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true);
    RETURN QUERY WITH queues AS MATERIALIZED (
        SELECT w.n, l.id, own.waiting, own.others
        FROM ROWS FROM (jsonb_to_recordset(p_waiters) AS (kind text, name text, calls text[]))
            WITH ORDINALITY AS w(kind, name, calls, n)
        LEFT JOIN LATERAL (
            SELECT x.id FROM concord_lock x WHERE x.kind = w.kind AND x.name = w.name LIMIT 1
        ) l ON true
        CROSS JOIN LATERAL (
            SELECT array_agg(c.tid) FILTER (WHERE c.tid IS NOT NULL) AS waiting,
                jsonb_agg(u.call) FILTER (WHERE c.tid IS NULL) AS others
            FROM unnest(w.calls) AS u(call) LEFT JOIN LATERAL (
                SELECT x.ctid AS tid FROM concord_lock_claim x
                WHERE x.lock_id = l.id AND x.call = u.call AND x.state = 'waiting' LIMIT 1
            ) c ON true
        ) own
    ), extended AS (
        UPDATE concord_lock_claim c SET until_us = v_now + p_stay_ms * 1000
        WHERE c.ctid = ANY (ARRAY(
            SELECT x.ctid FROM concord_lock_claim x
            WHERE x.ctid = ANY (ARRAY(SELECT unnest(q.waiting) FROM queues q))
                AND x.state = 'waiting' FOR NO KEY UPDATE SKIP LOCKED))
    )
    SELECT q.id, least(
        (SELECT min(h.until_us) FROM (SELECT c.until_us FROM concord_lock_claim c
            WHERE c.lock_id = q.id AND c.token IS NOT NULL ORDER BY c.token) h),
        (SELECT c.until_us FROM concord_lock_claim c
            WHERE c.lock_id = q.id AND c.token IS NULL ORDER BY c.position LIMIT 1)
    ), v_now, q.others FROM queues q ORDER BY q.n;
END $$;


-- concord_lock_expire: remove the expired claims that block these locks, and serve their queues.
-- It skips a lock that is in use, which the next heartbeat reports again if necessary.
CREATE OR REPLACE FUNCTION concord_lock_expire(p_locks bigint[], p_node text) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    r concord_lock;
    v_now bigint;
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true);
    FOR r IN SELECT * FROM concord_lock l WHERE l.id = ANY (p_locks) FOR NO KEY UPDATE SKIP LOCKED LOOP
        v_now := concord_now_us();
        r := concord_lock_serve(r, v_now, NULL, 0, p_node);
        PERFORM concord_lock_settle(r, v_now);
    END LOOP;
END $$;


DO $$
DECLARE
    v_name text;
BEGIN
    FOREACH v_name IN ARRAY '{acquire,release,renew,force,revoke,heartbeat,expire}'::text[] LOOP
        EXECUTE 'ALTER FUNCTION concord_lock_' || v_name || ' SET enable_seqscan = off'
            ' SET enable_bitmapscan = off SET enable_sort = off SET jit = off'
            ' SET plan_cache_mode = force_generic_plan';
    END LOOP;
END $$;
