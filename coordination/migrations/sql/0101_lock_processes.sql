CREATE UNLOGGED TABLE IF NOT EXISTS concord_lock_process (
    id text,
    server_start timestamptz,
    alive_until_us bigint NOT NULL,
    PRIMARY KEY (id, server_start)
) WITH (fillfactor = 50);

CREATE OR REPLACE FUNCTION concord_lock_attending() RETURNS bigint[] LANGUAGE sql AS $$
    SELECT ARRAY(SELECT (l.classid::bigint << 32) | l.objid::bigint FROM pg_locks l
        WHERE l.locktype = 'advisory' AND l.objsubid = 1 AND l.mode = 'ShareLock')
$$;

CREATE OR REPLACE FUNCTION concord_lock_attend(p_process text, p_grace_ms bigint) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('concord.is_direct', true) IS DISTINCT FROM 'on'
        OR current_setting('concord.process', true) = p_process THEN
        RETURN;
    END IF;
    PERFORM pg_advisory_lock_shared(hashtextextended(p_process, 0));
    PERFORM set_config('concord.process', p_process, false);
    INSERT INTO concord_lock_process (id, server_start, alive_until_us)
    VALUES (p_process, pg_postmaster_start_time(), concord_now_us() + p_grace_ms * 1000)
    ON CONFLICT DO NOTHING;
    IF FOUND THEN
        DELETE FROM concord_lock_process p WHERE p.ctid = ANY (ARRAY(
            SELECT x.ctid FROM concord_lock_process x
            WHERE x.alive_until_us < (SELECT concord_now_us() - 60000000)
                AND x.id NOT IN (SELECT c.channel FROM concord_lock_claim c)
                AND hashtextextended(x.id, 0) NOT IN (SELECT unnest(concord_lock_attending()))
            LIMIT 100 FOR UPDATE SKIP LOCKED));
    END IF;
END $$;

CREATE OR REPLACE FUNCTION concord_lock_end(c concord_lock_claim, p_now bigint) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    v_end bigint := c.alive_until_us;
BEGIN
    IF v_end <= p_now AND c.until_us > p_now THEN
        SELECT greatest(v_end, p.alive_until_us) INTO v_end FROM concord_lock_process p
        WHERE p.id = c.channel AND p.server_start = pg_postmaster_start_time();
        IF v_end <= p_now THEN
            IF hashtextextended(c.channel, 0) = ANY (concord_lock_attending()) THEN
                v_end := NULL;
            END IF;
        END IF;
    END IF;
    RETURN least(c.until_us, v_end);
END $$;

CREATE OR REPLACE FUNCTION concord_lock_first_end(p_lock bigint, p_now bigint) RETURNS bigint
LANGUAGE plpgsql AS $$
BEGIN
    RETURN (SELECT min(h.end_us) FROM (
        SELECT CASE WHEN c.alive_until_us <= p_now THEN concord_lock_end(c, p_now)
            ELSE least(c.until_us, c.alive_until_us) END AS end_us
        FROM concord_lock_claim c
        WHERE c.lock_id = p_lock AND c.token IS NOT NULL ORDER BY c.token) h);
END $$;

CREATE OR REPLACE FUNCTION concord_lock_drop_gone(INOUT r concord_lock, p_now bigint, p_node text)
LANGUAGE plpgsql AS $$
DECLARE
    c concord_lock_claim;
    v_version bigint := r.version;
BEGIN
    FOR c IN SELECT * FROM concord_lock_claim x WHERE x.lock_id = r.id AND x.token IS NOT NULL
        AND x.alive_until_us <= p_now AND x.until_us > p_now ORDER BY x.token LOOP
        CONTINUE WHEN concord_lock_end(c, p_now) > p_now;
        PERFORM FROM concord_lock_claim x
            WHERE x.lock_id = r.id AND x.call = c.call FOR UPDATE SKIP LOCKED;
        CONTINUE WHEN NOT FOUND;
        DELETE FROM concord_lock_claim x WHERE x.lock_id = r.id AND x.call = c.call;
        PERFORM concord_lock_remember(r.id, c.call, 'lost', p_now + 20000000);
        r := concord_lock_tell(r, 'lock.expired', p_node, jsonb_build_object('id', c.call,
            'token', c.token, 'owner', c.owner, 'state', c.state, 'reason', 'disconnected'));
    END LOOP;
    IF r.version > v_version THEN
        FOR c IN DELETE FROM concord_lock_claim x
            WHERE x.lock_id = r.id AND x.token IS NULL AND x.until_us <= p_now + 6500000
                AND x.since_us <= p_now - 1500000
                AND hashtextextended(x.channel, 0) NOT IN (SELECT unnest(concord_lock_attending()))
            RETURNING x.* LOOP
            r := concord_lock_tell(r, 'lock.gave_up', p_node,
                jsonb_build_object('id', c.call, 'owner', c.owner));
        END LOOP;
    END IF;
END $$;

CREATE OR REPLACE FUNCTION concord_lock_report_alive(p_process text, p_grace_ms bigint)
RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM concord_lock_attend(p_process, p_grace_ms);
    UPDATE concord_lock_process p
        SET alive_until_us = greatest(p.alive_until_us, concord_now_us() + p_grace_ms * 1000)
    WHERE p.id = p_process AND p.server_start = pg_postmaster_start_time();
END $$;

CREATE OR REPLACE FUNCTION concord_lock_acquire(
    p_kind text, p_name text, p_call text, p_mode text, p_capacity int, p_ttl_ms bigint,
    p_stay_ms bigint, p_patience_ms bigint, p_owner text, p_context text,
    p_metadata text, p_channel text, p_node text
) RETURNS TABLE (
    answer text, token bigint, since_us bigint, until_us bigint, now_us bigint,
    revoked_at_us bigint, place int
) LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    r concord_lock := concord_lock_open(p_kind, p_name, p_node);
    v_now bigint := concord_now_us();
    mine concord_lock_claim;
    v_new boolean;
    v_parties int;
    v_exclusive boolean;
    v_grace_ms bigint := nullif(split_part(p_node, ' ', 3), '')::bigint;
    v_alive_until bigint;
BEGIN
    IF clock_timestamp() > statement_timestamp() + p_patience_ms * interval '1 millisecond' THEN
        -- The caller timed out while this call waited for the row, so it must not get the lock.
        RAISE EXCEPTION 'the row of % came too late', p_name USING ERRCODE = 'CL002';
    END IF;
    -- Behind a pooler, a session says nothing about the process.
    IF v_grace_ms IS NOT NULL AND current_setting('concord.is_direct', true) = 'on' THEN
        v_alive_until := v_now + v_grace_ms * 1000;
        IF current_setting('concord.process', true) IS DISTINCT FROM p_channel THEN
            PERFORM concord_lock_attend(p_channel, v_grace_ms);
        END IF;
    END IF;
    -- Find this request's claim. An expired one is removed, unless this call extends its wait.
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

    -- The uncontended case. Tokens follow the clock, but rise even if the clock goes back.
    IF r.sole = '' AND p_mode <> 'party' THEN
        r.token := greatest(v_now, r.token + 1);
        INSERT INTO concord_lock_claim AS c (lock_id, call, position, mode, capacity, state, token,
            since_us, until_us, place, owner, context, metadata, channel, alive_until_us)
        VALUES (r.id, p_call, r.version + 1, p_mode, p_capacity, 'held', r.token, v_now,
            v_now + p_ttl_ms * 1000, 0, p_owner, p_context, p_metadata, p_channel, v_alive_until)
        RETURNING c.* INTO mine;
        r := concord_lock_tell(r, 'lock.granted', p_node, concord_lock_holding(mine));
        PERFORM concord_lock_save(r, p_call, mine.until_us);
    ELSIF mine.state = 'handed' THEN
        -- This call confirms the handover, so the full lease starts now.
        UPDATE concord_lock_claim c SET state = 'held', until_us = v_now + p_ttl_ms * 1000,
            channel = p_channel, alive_until_us = v_alive_until
        WHERE c.lock_id = r.id AND c.call = p_call RETURNING c.* INTO mine;
        r := concord_lock_tell(r, 'lock.granted', p_node, concord_lock_holding(mine));
        PERFORM concord_lock_save(r, NULL, v_now);
    ELSIF mine.state = 'held' THEN
        -- The caller counts the grace period from this retry.
        UPDATE concord_lock_claim c SET alive_until_us = v_alive_until
        WHERE c.lock_id = r.id AND c.call = p_call AND c.alive_until_us IS NOT NULL;
    ELSE
        -- The request is new, and the lock is in use or a barrier; or the request is waiting.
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
        SELECT c.mode = 'exclusive', least(c.until_us, c.alive_until_us) INTO v_exclusive, until_us
        FROM concord_lock_claim c
        WHERE c.lock_id = r.id AND c.token IS NOT NULL ORDER BY c.token LIMIT 1;
        -- Nothing can change behind a live exclusive holder.
        IF (v_exclusive AND until_us > v_now) IS NOT TRUE THEN
            r := concord_lock_drop_gone(r, v_now, p_node);
            r := concord_lock_serve(r, v_now, p_call, p_ttl_ms, p_node);
            SELECT * INTO mine FROM concord_lock_claim c WHERE c.lock_id = r.id AND c.call = p_call;
            IF mine.state = 'held' THEN
                UPDATE concord_lock_claim c SET alive_until_us = v_alive_until
                WHERE c.lock_id = r.id AND c.call = p_call AND v_alive_until IS NOT NULL;
            ELSE
                until_us := concord_lock_first_end(r.id, v_now);
            END IF;
        END IF;
        -- A request that does not wait was queued only to find out whether it could be granted.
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
        place := 1;  -- Concord 0.1.0 expects a position here
    END IF;
    RETURN NEXT;
END $$;

CREATE OR REPLACE FUNCTION concord_lock_renew(p_requests jsonb, p_node text) RETURNS TABLE (
    n int, token bigint, since_us bigint, until_us bigint, now_us bigint, revoked_at_us bigint,
    place int
) LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    r concord_lock;
    c concord_lock_claim;
    x record;
    v_version bigint;
    v_process text;
    v_grace_ms bigint;
BEGIN
    FOR x IN SELECT * FROM jsonb_to_recordset(p_requests) AS q(n int, kind text, name text,
        call text, ttl_ms bigint, grace_ms bigint, process text) ORDER BY q.kind, q.name, q.n LOOP
        SELECT * INTO r FROM concord_lock l
            WHERE l.kind = x.kind AND l.name = x.name FOR NO KEY UPDATE;
        CONTINUE WHEN NOT FOUND;
        now_us := concord_now_us();
        v_version := r.version;
        r := concord_lock_clear(r, now_us, p_node);
        -- A higher version means that expired claims were removed.
        IF r.version > v_version THEN
            r := concord_lock_serve(r, now_us, NULL, 0, p_node);
        END IF;
        SELECT * INTO c FROM concord_lock_claim y
            WHERE y.lock_id = r.id AND y.call = x.call AND y.state <> 'waiting'
                AND y.until_us > now_us;
        IF FOUND THEN
            c.alive_until_us := NULL;
            IF x.grace_ms IS NOT NULL AND current_setting('concord.is_direct', true) = 'on' THEN
                c.alive_until_us := now_us + x.grace_ms * 1000;
                c.channel := x.process;
                v_process := x.process;
                v_grace_ms := x.grace_ms;
            END IF;
            IF c.revoked_at_us IS NULL OR now_us < c.revoked_at_us THEN
                -- Never shorten a lease, because the holder may not receive this reply.
                c.until_us := greatest(c.until_us,
                    least(now_us + x.ttl_ms * 1000, c.revoked_at_us));
                r := concord_lock_tell(r, 'lock.renewed', p_node,
                    jsonb_build_object('id', x.call, 'token', c.token, 'owner', c.owner,
                        'until', c.until_us));
            END IF;
            UPDATE concord_lock_claim y
                SET until_us = c.until_us, channel = c.channel, alive_until_us = c.alive_until_us
                WHERE y.lock_id = r.id AND y.call = x.call;
            RETURN QUERY SELECT x.n, c.token, c.since_us, c.until_us, now_us, c.revoked_at_us,
                c.place;
        END IF;
        PERFORM concord_lock_settle(r, now_us);
    END LOOP;
    -- Last, so that no other call of the process waits for its row while this one waits for a lock.
    IF v_process IS NOT NULL THEN
        PERFORM concord_lock_attend(v_process, v_grace_ms);
    END IF;
END $$;

CREATE OR REPLACE FUNCTION concord_lock_heartbeat(p_waiters jsonb, p_stay_ms bigint)
RETURNS TABLE (lock_id bigint, until_us bigint, now_us bigint, to_wake jsonb)
LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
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
        concord_lock_first_end(q.id, v_now),
        (SELECT c.until_us FROM concord_lock_claim c
            WHERE c.lock_id = q.id AND c.token IS NULL ORDER BY c.position LIMIT 1)
    ), v_now, q.others FROM queues q ORDER BY q.n;
END $$;

CREATE OR REPLACE FUNCTION concord_lock_expire(p_locks bigint[], p_node text) RETURNS void
LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    r concord_lock;
    v_now bigint;
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true);
    FOR r IN SELECT * FROM concord_lock l WHERE l.id = ANY (p_locks)
        FOR NO KEY UPDATE SKIP LOCKED LOOP
        v_now := concord_now_us();
        r := concord_lock_drop_gone(r, v_now, p_node);
        r := concord_lock_serve(r, v_now, NULL, 0, p_node);
        PERFORM concord_lock_settle(r, v_now);
    END LOOP;
END $$;
