-- The PostgreSQL functions of locks, semaphores, elections and barriers.
--
-- This is a readable copy that a test compares with a migrated database. Editing it changes no
-- database; see "PostgreSQL functions" in coordination/migrations/README.md.
--
-- Each operation is one statement on a connection in autocommit, and so one transaction. A function
-- that changes a lock first locks its row in concord_lock. Under READ COMMITTED, each later
-- statement takes a new snapshot, and therefore sees the work of the row's earlier holders. A
-- function that locks several rows does so in (kind, name) order, or skips locked rows.
--
-- Every change inserts its events in the same transaction. `version` numbers one lock's events
-- without gaps. Releases, and replies that grant nothing, commit without waiting for the disk. If a
-- crash loses a release, the lease expires instead. A later grant flushes the release with it.
--
-- A claim has a token unless it is waiting, so it is in exactly one of two partial indexes. Queries
-- select an index with `token IS [NOT] NULL` and ORDER BY. Most plans are made while the table is
-- nearly empty, so the operations' SET clauses rule out plans that read a whole wait queue. They
-- also apply to the helpers that an operation calls. JIT is off because a disabled plan type has a
-- cost that would trigger compilation.
--
-- Names (../tables.py describes the columns):
--   claim      a request that holds the lock or waits for it. Its state is 'waiting', 'held', or
--              'handed': granted to a waiter that has not yet confirmed the grant.
--   pinned     a claim on which a committing transaction has a row lock. It stays a holder until
--              that transaction ends, even after its lease has expired.
--   call       the request's id, which stays the same for its retries, renewals and release
--   answer     a result. concord_lock_answer saves those of finished requests, in the column
--              `said`.
--   sole       the only claim's id if that claim is held; '' if there is no claim; otherwise NULL
--   floor      the lower bound for the fencing tokens of locks that have no row
--   party      one of the callers that wait at a barrier; `place` is its index in the group
--   r          the locked row. Helpers change this copy, and concord_lock_save writes it back.
--   process    the id of a caller's process, which is also its NOTIFY channel
--   gone       a holder that has outlived its grace period, and whose process has no session
--   p_node     "<store alias> <node name>" of the caller
--   p_kept_ms  how long a result is saved
--   p_stay_ms  how long a waiter stays queued without a heartbeat
--   *_us       microseconds on this server's clock, as is p_now


-- --- Operations ----------------------------------------------------------------------------------


-- Acquire the lock, join its wait queue, or poll an earlier request with the same id. With
-- p_stay_ms = 0, the request does not queue. p_patience_ms is the caller's timeout. A third word
-- in p_node is the grace period in ms. The arguments stay as they are for `migrate` under a lock.
-- Called by LockStore.acquire().
--
-- Returns the answer 'held' with the lease, or else 'waiting' or 'busy' (not queued) with the time
-- at which the first current lease expires. Raises:
--   CL001  the request has already finished
--   CL002  the caller's timeout has passed
--   CL003  the barrier's waiters gave another number of parties; the message is that number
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


-- Release the lock or leave its wait queue, and hand the lock to the next waiters. p_said holds
-- extra fields for the event.
-- Called by LockStore.release().
--
-- Returns 'released', 'left' (the request was waiting) or 'lost' (it expired or was never granted).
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


-- Restart the leases that are still held. p_requests is
-- [{n, kind, name, call, ttl_ms, grace_ms, process}].
-- Called by LockStore.renew().
--
-- Returns a row for each lease that is held, with the request's `n`. The other leases are lost.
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


-- Restart the grace period of all grants of a process.
-- Called by PresenceStore.report_alive().
CREATE OR REPLACE FUNCTION concord_lock_report_alive(p_process text, p_grace_ms bigint)
RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM concord_lock_attend(p_process, p_grace_ms);
    UPDATE concord_lock_process p
        SET alive_until_us = greatest(p.alive_until_us, concord_now_us() + p_grace_ms * 1000)
    WHERE p.id = p_process AND p.server_start = pg_postmaster_start_time();
END $$;


-- Restart the TTL of one process's waiters. p_waiters is [{kind, name, calls}]. The function locks
-- no row of concord_lock and skips locked claims, so it never waits and cannot deadlock.
-- Called by LockStore.heartbeat().
--
-- Returns a row for each lock, in order: when a holder or the first waiter next expires, and in
-- `to_wake` the requests that are no longer waiting.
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


-- Remove the expired and gone claims that block these locks, and hand the locks to their next
-- waiters. A lock whose row is locked is skipped; the next heartbeat reports it again if necessary.
-- Called by LockStore.heartbeat() after concord_lock_heartbeat has reported an expiry.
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


-- Remove all holders on an operator's request, and hand the lock to the next waiters. p_call is the
-- id of this operation, so that a retry does not remove the next holder too. A pinned claim loses
-- its lease instead, and is removed once its transaction has ended.
-- Called by LockStore.force_release().
--
-- Returns the fencing tokens of the removed holders. Every later token is greater.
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


-- Ask the holders to release the lock. Renewals cannot extend their leases beyond p_grace_ms from
-- now. Returns the number of holders.
-- Called by LockStore.request_revoke().
CREATE OR REPLACE FUNCTION concord_lock_revoke(
    p_kind text, p_name text, p_grace_ms bigint, p_actor text, p_reason text, p_node text
) RETURNS int LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    r concord_lock := concord_lock_open(p_kind, p_name, p_node);
    v_now bigint := concord_now_us();
    v_at bigint := v_now + p_grace_ms * 1000;
    v_count int := 0;
    c concord_lock_claim;
BEGIN
    r := concord_lock_clear(r, v_now, p_node);
    FOR c IN UPDATE concord_lock_claim x SET revoked_at_us = v_at
        WHERE x.lock_id = r.id AND x.state <> 'waiting' RETURNING x.* LOOP
        r := concord_lock_tell(r, 'lock.revoke_asked', p_node, jsonb_build_object('id', c.call,
            'token', c.token, 'owner', c.owner, 'at_latest', v_at, 'actor', p_actor,
            'reason', p_reason));
        v_count := v_count + 1;
    END LOOP;
    r := concord_lock_serve(r, v_now, NULL, 0, p_node);
    PERFORM concord_lock_settle(r, v_now);
    RETURN v_count;
END $$;


-- Keep these locks from being handed on until the caller's own transaction ends. p_leases is
-- [[kind, name, call, is_lost, token]], where is_lost is the caller's own verdict. p_is_written says
-- that the transaction is part of a commit that writes.
-- Called with the COMMIT or PREPARE TRANSACTION of a transaction that has run under these locks.
--
-- A lease may have lapsed, as long as nobody else has had the lock since. An older snapshot could
-- miss that, so above READ COMMITTED nothing is pinned, and the caller's verdict counts.
--
-- Raises CL004 if a lock is lost. The message names its call.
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


-- Make every future fencing token, of any lock, greater than p_above.
-- Called by LockStore.raise_tokens().
CREATE OR REPLACE FUNCTION concord_lock_raise(p_above bigint) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    -- A concord_lock_open that is creating a row may have read the old floor. Wait for it to
    -- commit, and block later ones.
    PERFORM pg_advisory_xact_lock(hashtextextended('concord_lock_floor', 0));
    INSERT INTO concord_lock_floor AS f (id, token) VALUES (1, p_above)
        ON CONFLICT (id) DO UPDATE SET token = greatest(f.token, excluded.token);
    PERFORM FROM concord_lock l WHERE l.token < p_above ORDER BY l.kind, l.name FOR NO KEY UPDATE;
    UPDATE concord_lock l SET token = p_above WHERE l.token < p_above;
END $$;


-- --- Helpers -------------------------------------------------------------------------------------


-- Return the server's current time in microseconds since 1970.
-- Called throughout the functions and queries of locks, counters and queues.
CREATE OR REPLACE FUNCTION concord_now_us() RETURNS bigint LANGUAGE sql AS $$
    SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::bigint
$$;


-- Lock and return a lock's row, creating it if necessary. A new row continues from the token floor
-- and from the version of the lock's last event.
-- Called first by the operations on one lock, and by locks/observe/postgresql_resync.py.
CREATE OR REPLACE FUNCTION concord_lock_open(p_kind text, p_name text, p_node text)
RETURNS concord_lock
LANGUAGE plpgsql AS $$
DECLARE
    r concord_lock;
BEGIN
    LOOP
        SELECT * INTO r FROM concord_lock l
            WHERE l.kind = p_kind AND l.name = p_name FOR NO KEY UPDATE;
        IF FOUND THEN RETURN r; END IF;
        -- Keep concord_lock_raise from raising the floor between its read below and the commit.
        PERFORM pg_advisory_xact_lock_shared(hashtextextended('concord_lock_floor', 0));
        INSERT INTO concord_lock (kind, name, token, version, sole, ends_us)
            VALUES (p_kind, p_name, 0, 0, '', 0) ON CONFLICT (kind, name) DO NOTHING;
        IF FOUND THEN
            -- This needs a new snapshot. The INSERT may have waited for the transaction that
            -- deleted the old row, and would not see the floor that it wrote.
            UPDATE concord_lock l SET
                token = coalesce((SELECT max(f.token) FROM concord_lock_floor f), 0),
                version = concord_last_lock_version(concord_lock_key(p_node, p_kind, p_name))
            WHERE l.kind = p_kind AND l.name = p_name RETURNING l.* INTO r;
            RETURN r;
        END IF;
    END LOOP;
END $$;


-- Write the token and version of `r` to the lock's row, with the given summary of its claims.
-- Called by concord_lock_settle, and by acquire and release when they already know the summary.
CREATE OR REPLACE FUNCTION concord_lock_save(r concord_lock, p_sole text, p_ends_us bigint)
RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    UPDATE concord_lock l
        SET token = r.token, version = r.version, sole = p_sole, ends_us = p_ends_us
    WHERE l.id = r.id;
END $$;


-- Compute the summary of the lock's claims (`sole` and `ends_us`), and save the row. Two claims are
-- enough to tell the cases apart, so no more are read.
-- Called last by the functions that change claims, and by locks/observe/postgresql_resync.py.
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


-- Serve the wait queue: grant the lock to the waiters at its head that can have it now, by the
-- rules of locks/core/grant_rules.py. Expired claims are removed once one of them is in the way.
-- p_call is the request that is calling and p_ttl_ms its lease, or NULL and 0.
-- Called by every function that may have made the lock available.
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


-- Grant the lock to the waiter `c`, with a new fencing token. If `c` is the calling request, it
-- holds the lock at once. Any other waiter is notified, and must confirm the handover within 1.5 s
-- by calling concord_lock_acquire. A barrier's party gets 10 s, because it blocks no other waiter.
-- Called by concord_lock_serve.
CREATE OR REPLACE FUNCTION concord_lock_give(
    INOUT r concord_lock, c concord_lock_claim, p_place int, p_now bigint, p_call text,
    p_ttl_ms bigint, p_node text
) LANGUAGE plpgsql AS $$
DECLARE
    v_asks boolean := c.call IS NOT DISTINCT FROM p_call;  -- whether `c` is the caller
BEGIN
    r.token := greatest(p_now, r.token + 1);
    UPDATE concord_lock_claim x SET
        state = CASE WHEN v_asks THEN 'held' ELSE 'handed' END, token = r.token, since_us = p_now,
        until_us = p_now + 1000 * CASE WHEN v_asks THEN p_ttl_ms
            WHEN c.mode = 'party' THEN 10000 ELSE 1500 END, place = p_place
    WHERE x.lock_id = r.id AND x.call = c.call RETURNING x.* INTO c;
    r := concord_lock_tell(r, CASE WHEN v_asks THEN 'lock.granted' ELSE 'lock.handed' END, p_node,
        concord_lock_holding(c));
    IF NOT v_asks THEN
        PERFORM pg_notify(c.channel, c.call);
    END IF;
END $$;


-- Remove a lock's expired claims, both holders and waiters, and emit an event for each. Pinned
-- claims stay.
-- Called by concord_lock_serve, concord_lock_tidy and the operations that read claims.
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


-- Save the result p_said of a finished request, so that a retry or a delayed duplicate does not run
-- again.
-- Called by concord_lock_release, concord_lock_force and concord_lock_clear.
CREATE OR REPLACE FUNCTION concord_lock_remember(
    p_lock bigint, p_call text, p_said text, p_until_us bigint
) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO concord_lock_answer AS a (lock_id, call, said, until_us)
    VALUES (p_lock, p_call, p_said, p_until_us)
    ON CONFLICT (lock_id, call) DO UPDATE SET
        said = excluded.said, until_us = greatest(a.until_us, excluded.until_us);
END $$;


-- Clean up: delete a batch of expired results, and the rows of locks that have been unused for
-- p_idle_ms. The floor preserves the tokens of deleted rows, and the events preserve their
-- versions. Locked rows are skipped, so the caller may already hold a lock's row.
-- Called by 2 % of the calls of concord_lock_release.
CREATE OR REPLACE FUNCTION concord_lock_tidy(p_idle_ms bigint, p_node text) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    r concord_lock;
    v_now bigint := concord_now_us();
    v_token bigint;
BEGIN
    DELETE FROM concord_lock_answer a USING (
        SELECT x.lock_id, x.call FROM concord_lock_answer x
        WHERE x.until_us <= v_now ORDER BY x.until_us LIMIT 500 FOR UPDATE SKIP LOCKED
    ) old WHERE a.lock_id = old.lock_id AND a.call = old.call;
    INSERT INTO concord_lock_floor (id, token) VALUES (1, 0) ON CONFLICT (id) DO NOTHING;
    SELECT f.token INTO v_token FROM concord_lock_floor f WHERE f.id = 1 FOR UPDATE SKIP LOCKED;
    IF NOT FOUND THEN RETURN; END IF;
    FOR r IN SELECT * FROM concord_lock l WHERE l.ends_us <= v_now - p_idle_ms * 1000
        AND NOT EXISTS (SELECT FROM concord_lock_answer a WHERE a.lock_id = l.id)
        LIMIT 100 FOR UPDATE SKIP LOCKED LOOP
        IF r.sole IS DISTINCT FROM '' THEN
            -- The lock still has claims, such as that of a holder that crashed.
            r := concord_lock_clear(r, v_now, p_node);
            r := concord_lock_serve(r, v_now, NULL, 0, p_node);
            PERFORM concord_lock_settle(r, v_now);
            CONTINUE;
        END IF;
        -- Check again: the lock may have been used between the search and the locking of its row.
        DELETE FROM concord_lock l WHERE l.id = r.id
            AND NOT EXISTS (SELECT FROM concord_lock_answer a WHERE a.lock_id = l.id);
        IF FOUND AND r.token > v_token THEN
            v_token := r.token;
            UPDATE concord_lock_floor f SET token = v_token WHERE f.id = 1;
        END IF;
    END LOOP;
END $$;


-- --- Processes -----------------------------------------------------------------------------------


-- Mark this session as one of the process's, with an advisory lock that ends with the session. The
-- process gets a row if it has none since the server's start. Rows of ended processes are deleted.
-- Called by concord_lock_acquire, concord_lock_renew and concord_lock_report_alive.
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


-- Return the advisory locks that concord_lock_attend can have taken. Reading them is slow.
-- Called by the functions of this section, only about processes that are silent.
CREATE OR REPLACE FUNCTION concord_lock_attending() RETURNS bigint[] LANGUAGE sql AS $$
    SELECT ARRAY(SELECT (l.classid::bigint << 32) | l.objid::bigint FROM pg_locks l
        WHERE l.locktype = 'advisory' AND l.objsubid = 1 AND l.mode = 'ShareLock')
$$;


-- Return from when a holder can be removed: the end of its grace period, unless its process has
-- outlived that with a session, or else the end of its lease. A restart ends all sessions, and a
-- crash or failover empties the table, so only a row from since then counts.
-- Called by concord_lock_first_end and concord_lock_drop_gone.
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


-- Return from when the first of a lock's holders can be removed, or NULL if it has none.
-- Called by concord_lock_acquire and concord_lock_heartbeat.
CREATE OR REPLACE FUNCTION concord_lock_first_end(p_lock bigint, p_now bigint) RETURNS bigint
LANGUAGE plpgsql AS $$
BEGIN
    RETURN (SELECT min(h.end_us) FROM (
        SELECT CASE WHEN c.alive_until_us <= p_now THEN concord_lock_end(c, p_now)
            ELSE least(c.until_us, c.alive_until_us) END AS end_us
        FROM concord_lock_claim c
        WHERE c.lock_id = p_lock AND c.token IS NOT NULL ORDER BY c.token) h);
END $$;


-- Return whether a process without a session still has none a quarter of a second after this
-- statement began. The server may have just resumed after a stall, in which the process could not
-- reconnect. The process's row remembers the result until its next report.
-- Called by concord_lock_drop_gone.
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


-- Remove a lock's holders that are gone, apart from pinned ones. Waiters may have died with them,
-- and each would cost the time of a handover. So also remove those that have no session and have
-- sent no heartbeat for 1.5 s of their 8 s. One that is alive joins the queue again.
-- Called by concord_lock_acquire and concord_lock_expire.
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


-- --- Events --------------------------------------------------------------------------------------


-- Emit ("tell") one event of a lock, and increment the version in `r`.
-- Called for every change of a claim, and by locks/observe/postgresql_resync.py.
CREATE OR REPLACE FUNCTION concord_lock_tell(
    INOUT r concord_lock, p_kind text, p_node text, p_data jsonb
) LANGUAGE plpgsql AS $$
BEGIN
    r.version := r.version + 1;
    INSERT INTO concord_event_row (kind, object, name, version, at, node, actor, data)
    VALUES (p_kind, 'lock', concord_lock_key(p_node, r.kind, r.name), r.version,
        clock_timestamp(), split_part(p_node, ' ', 2), coalesce(p_data->>'actor', ''), p_data);
END $$;


-- Return the event data that describes a claim.
-- Called by concord_lock_acquire and concord_lock_give.
CREATE OR REPLACE FUNCTION concord_lock_holding(c concord_lock_claim)
RETURNS jsonb LANGUAGE plpgsql AS $$
BEGIN
    RETURN jsonb_build_object('id', c.call, 'token', c.token, 'mode', c.mode, 'limit', c.capacity,
        'until', c.until_us, 'owner', c.owner, 'context', c.context,
        'metadata', c.metadata::jsonb);
END $$;


-- Return the name under which a lock's events are stored: "<store alias> <kind> <name>". PostgreSQL
-- inlines this form. With concat_ws, which is not immutable, it would plan the function for each
-- event.
-- Called by concord_lock_tell and concord_lock_open.
CREATE OR REPLACE FUNCTION concord_lock_key(p_node text, p_kind text, p_name text) RETURNS text
LANGUAGE sql IMMUTABLE AS $$
    SELECT split_part(p_node, ' ', 1) || ' ' || p_kind || ' ' || p_name
$$;


-- Return the version of a lock's newest event, or 0. The observer moves events into a batch in the
-- transaction that updates the lock's record, and STABLE makes both reads use one snapshot.
-- Called by concord_lock_open.
CREATE OR REPLACE FUNCTION concord_last_lock_version(p_key text) RETURNS bigint
LANGUAGE plpgsql STABLE AS $$
DECLARE
    v_observed bigint;
BEGIN
    IF to_regclass('concord_lock_record') IS NOT NULL THEN
        -- A record is packed only once the auditor's state has the same version.
        v_observed := coalesce((SELECT version FROM concord_lock_record WHERE key = p_key),
            (SELECT version FROM concord_lock_watch WHERE key = p_key));
    END IF;
    RETURN greatest(0, v_observed,
        (SELECT max(version) FROM concord_event_row WHERE object = 'lock' AND name = p_key));
END $$;
