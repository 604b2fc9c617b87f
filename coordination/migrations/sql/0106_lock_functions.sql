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
    END IF;
    RETURN NEXT;
END $$;

CREATE OR REPLACE FUNCTION concord_lock_pin(p_leases jsonb, p_is_written boolean) RETURNS void
LANGUAGE plpgsql SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    v_lease jsonb;
    v_is_lost boolean;
    v_can_pin boolean := current_setting('transaction_read_only') = 'off'
        AND current_setting('transaction_isolation') NOT IN ('repeatable read', 'serializable');
    v_is_written boolean := p_is_written OR pg_current_xact_id_if_assigned() IS NOT NULL;
BEGIN
    FOR n IN 0 .. jsonb_array_length(p_leases) - 1 LOOP
        v_lease := p_leases -> n;
        v_is_lost := (v_lease ->> 3)::boolean;
        IF v_can_pin AND (v_is_written OR v_is_lost) THEN
            -- A claim counts as a holder until it is deleted. Renewals do not conflict with this.
            PERFORM FROM concord_lock_claim c
            WHERE c.lock_id = (SELECT l.id FROM concord_lock l
                    WHERE l.kind = v_lease ->> 0 AND l.name = v_lease ->> 1)
                AND c.call = v_lease ->> 2
                AND (c.until_us > concord_now_us() OR c.revoked_at_us IS NULL) FOR KEY SHARE;
            CONTINUE WHEN FOUND;
            -- A late renewal or a clean-up may have deleted the lapsed claim. Each grant and each
            -- forced release raises the token, and needs this row.
            PERFORM FROM concord_lock l
            WHERE l.kind = v_lease ->> 0 AND l.name = v_lease ->> 1
                AND l.token = (v_lease ->> 4)::bigint AND l.sole = '' FOR SHARE;
            v_is_lost := NOT FOUND;
        END IF;
        IF v_is_lost THEN
            RAISE EXCEPTION 'the lease of call % has ended', v_lease ->> 2 USING ERRCODE = 'CL004';
        END IF;
    END LOOP;
END $$;
