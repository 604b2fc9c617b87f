CREATE OR REPLACE FUNCTION concord_lock_pin(p_leases jsonb, p_is_written boolean) RETURNS void
LANGUAGE plpgsql SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    v_lease jsonb;
BEGIN
    IF current_setting('transaction_isolation') IN ('repeatable read', 'serializable')
        OR current_setting('transaction_read_only') = 'on'
        OR NOT p_is_written AND pg_current_xact_id_if_assigned() IS NULL THEN
        RETURN;
    END IF;
    FOR n IN 0 .. jsonb_array_length(p_leases) - 1 LOOP
        v_lease := p_leases -> n;
        PERFORM FROM concord_lock_claim c
        WHERE c.lock_id = (SELECT l.id FROM concord_lock l
                WHERE l.kind = v_lease ->> 0 AND l.name = v_lease ->> 1)
            AND c.call = v_lease ->> 2 AND c.until_us > concord_now_us() FOR KEY SHARE;
        IF NOT FOUND THEN
            RAISE EXCEPTION 'the lease of call % has ended', v_lease ->> 2 USING ERRCODE = 'CL004';
        END IF;
    END LOOP;
END $$;

CREATE OR REPLACE FUNCTION concord_lock_clear(INOUT r concord_lock, p_now bigint, p_node text)
LANGUAGE plpgsql AS $$
DECLARE
    c concord_lock_claim;
BEGIN
    FOR c IN DELETE FROM concord_lock_claim x
        WHERE x.lock_id = r.id AND x.until_us <= p_now AND (x.state <> 'held'
            OR x.call = ANY (ARRAY(SELECT y.call FROM concord_lock_claim y WHERE y.lock_id = r.id
                AND y.state = 'held' AND y.until_us <= p_now FOR UPDATE SKIP LOCKED)))
        RETURNING x.* LOOP
        IF c.state = 'waiting' THEN
            r := concord_lock_tell(r, 'lock.gave_up', p_node,
                jsonb_build_object('id', c.call, 'owner', c.owner));
        ELSE
            -- Save the result for 20 s, which is longer than the holder may retry its request. A
            -- waiter that never confirmed its handover gets none, so that it may queue again.
            PERFORM concord_lock_remember(r.id, c.call, 'lost', p_now + 20000000)
                WHERE c.state = 'held';
            r := concord_lock_tell(r, 'lock.expired', p_node, jsonb_build_object(
                'id', c.call, 'token', c.token, 'owner', c.owner, 'state', c.state));
        END IF;
    END LOOP;
END $$;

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
    FOR pass IN 1..2 LOOP
        -- Count the holders, and count again if expired ones had to be removed.
        SELECT count(*), coalesce(bool_and(h.mode = 'shared'), true), min(h.until_us)
        INTO v_holders, v_all_shared, v_expiry FROM (
            SELECT c.mode, c.until_us FROM concord_lock_claim c
            WHERE c.lock_id = r.id AND c.token IS NOT NULL ORDER BY c.token) h;
        EXIT WHEN v_holders = 0 OR v_expiry > p_now OR pass = 2;
        r := concord_lock_clear(r, p_now, p_node);
    END LOOP;
    LOOP
        SELECT * INTO head FROM concord_lock_claim c
            WHERE c.lock_id = r.id AND c.token IS NULL ORDER BY c.position LIMIT 1;
        EXIT WHEN NOT FOUND;
        IF head.until_us <= p_now THEN
            r := concord_lock_clear(r, p_now, p_node);
        ELSIF head.mode = 'party' THEN
            -- A barrier opens once enough parties wait. Positions are distinct versions, so their
            -- range is an upper limit for the number of waiters, which saves counting them.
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

CREATE OR REPLACE FUNCTION concord_lock_release(
    p_kind text, p_name text, p_call text, p_kept_ms bigint, p_said jsonb, p_node text
) RETURNS text LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    r concord_lock := concord_lock_open(p_kind, p_name, p_node);
    v_now bigint := concord_now_us();
    v_token bigint := r.token;
    mine concord_lock_claim;
    v_answer text;
    v_remembered text;
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true);
    -- An expired lease is not released here. A waiter counts as leaving even if its TTL has passed.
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
        -- There is no live claim. A retry gets the result of the first release.
        r := concord_lock_clear(r, v_now, p_node);
        SELECT a.said INTO v_remembered FROM concord_lock_answer a
            WHERE a.lock_id = r.id AND a.call = p_call AND a.until_us + 0 > v_now;
        v_answer := CASE WHEN v_remembered IN ('released', 'left')
            THEN v_remembered ELSE 'lost' END;
        IF v_answer = 'lost' THEN
            r := concord_lock_tell(r, 'lock.release_refused', p_node,
                jsonb_build_object('id', p_call));
        END IF;
    END IF;
    IF v_answer IS DISTINCT FROM v_remembered THEN
        -- A delayed duplicate of the acquire call must not be granted.
        PERFORM concord_lock_remember(r.id, p_call, v_answer, v_now + p_kept_ms * 1000);
    END IF;
    IF r.sole = p_call AND mine.call IS NOT NULL THEN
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
BEGIN
    FOR x IN SELECT * FROM jsonb_to_recordset(p_requests) AS
        q(n int, kind text, name text, call text, ttl_ms bigint) ORDER BY q.kind, q.name, q.n LOOP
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

CREATE OR REPLACE FUNCTION concord_lock_force(
    p_kind text, p_name text, p_call text, p_actor text, p_reason text, p_kept_ms bigint,
    p_node text
) RETURNS bigint[] LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    r concord_lock := concord_lock_open(p_kind, p_name, p_node);
    v_now bigint := concord_now_us();
    v_tokens bigint[] := '{}';
    v_remembered text;
    c concord_lock_claim;
BEGIN
    SELECT a.said INTO v_remembered FROM concord_lock_answer a
        WHERE a.lock_id = r.id AND a.call = p_call;
    IF FOUND THEN RETURN v_remembered::bigint[]; END IF;
    r := concord_lock_clear(r, v_now, p_node);
    FOR c IN DELETE FROM concord_lock_claim x
        WHERE x.lock_id = r.id AND x.call = ANY (ARRAY(SELECT y.call FROM concord_lock_claim y
            WHERE y.lock_id = r.id AND y.state <> 'waiting' FOR UPDATE SKIP LOCKED))
        RETURNING x.* LOOP
        PERFORM concord_lock_remember(r.id, c.call, 'lost', v_now + p_kept_ms * 1000)
            WHERE c.state = 'held';
        r := concord_lock_tell(r, 'lock.forced', p_node, jsonb_build_object('id', c.call, 'token',
            c.token, 'owner', c.owner, 'actor', p_actor, 'reason', p_reason));
        v_tokens := v_tokens || c.token;
    END LOOP;
    FOR c IN UPDATE concord_lock_claim x SET until_us = v_now, revoked_at_us = v_now
        WHERE x.lock_id = r.id AND x.state <> 'waiting' AND x.until_us > v_now RETURNING x.* LOOP
        r := concord_lock_tell(r, 'lock.revoke_asked', p_node, jsonb_build_object('id', c.call,
            'token', c.token, 'owner', c.owner, 'at_latest', v_now, 'actor', p_actor,
            'reason', p_reason));
        r := concord_lock_tell(r, 'lock.renewed', p_node, jsonb_build_object('id', c.call,
            'token', c.token, 'owner', c.owner, 'until', v_now));
        v_tokens := v_tokens || c.token;
    END LOOP;
    PERFORM concord_lock_remember(r.id, p_call, v_tokens::text, v_now + p_kept_ms * 1000);
    -- Advance the token even if there is no waiter.
    r.token := greatest(v_now, r.token + 1);
    r := concord_lock_serve(r, v_now, NULL, 0, p_node);
    PERFORM concord_lock_settle(r, v_now);
    RETURN v_tokens;
END $$;
