CREATE OR REPLACE FUNCTION concord_lock_stays_away(p_process text) RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM FROM concord_lock_process p WHERE p.id = p_process AND p.alive_until_us = 0
        AND p.server_start = pg_postmaster_start_time();
    IF FOUND THEN RETURN true; END IF;
    PERFORM pg_sleep_until(statement_timestamp() + interval '250 ms');
    IF hashtextextended(p_process, 0) = ANY (concord_lock_attending()) THEN RETURN false; END IF;
    UPDATE concord_lock_process p SET alive_until_us = 0 WHERE p.ctid = ANY (ARRAY(
        SELECT x.ctid FROM concord_lock_process x
        WHERE x.id = p_process AND x.alive_until_us <= concord_now_us() FOR UPDATE SKIP LOCKED));
    RETURN true;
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
        CONTINUE WHEN NOT concord_lock_stays_away(c.channel);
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
        IF x.grace_ms IS NOT NULL THEN
            v_process := x.process;
            v_grace_ms := x.grace_ms;
        END IF;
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
