CREATE OR REPLACE FUNCTION concord_claim_branches(p_gid text, p_seqs int[]) RETURNS TABLE (
    seq int, participant text, "using" text, mode text, form text, args jsonb, vote text,
    actual text, after_commit boolean, attempt int, outcome text, remaining_ms bigint,
    electorate int, period int, protocol text, result jsonb, has_references boolean
) LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    v_has_references boolean;
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true);
    -- concord_vote locks branches in no fixed order, so lock the transaction to avoid a deadlock.
    PERFORM FROM concord_transaction t WHERE t.gid = p_gid FOR NO KEY UPDATE;
    v_has_references := EXISTS (SELECT FROM concord_branch r
            WHERE r.transaction_id = p_gid AND jsonb_typeof(r.args) = 'array');
    RETURN QUERY
    WITH claimed AS (
        UPDATE concord_branch b SET attempts = b.attempts + 1
        WHERE b.transaction_id = p_gid AND b.seq = ANY(p_seqs)
            -- An older sweeper requests all branches of a two-phase commit at once.
            AND (b.after = '[]' OR NOT v_has_references OR NOT EXISTS (
                SELECT FROM concord_branch before
                WHERE before.transaction_id = p_gid AND b.after @> to_jsonb(before.seq)
                    AND before.vote IS NULL AND before.actual IS NULL))
        RETURNING b.*
    )
    SELECT c.seq::int, c.participant::text, c."using"::text, c.mode::text, c.form::text, c.args,
        c.vote::text, c.actual::text, c.after_commit, c.attempts, t.outcome::text,
        (extract(epoch FROM t.deadline_at - clock_timestamp()) * 1000)::bigint,
        concord_electorate(t), t.period, t.protocol::text, c.result, v_has_references
    -- With c.transaction_id, a plan that was cached for a small table could read all its rows.
    FROM claimed c JOIN concord_transaction t ON t.gid = p_gid ORDER BY c.seq;
END $$;

CREATE OR REPLACE FUNCTION concord_claim_work(p_gid text, p_seqs int[], p_message text)
RETURNS TABLE (
    seq int, participant text, "using" text, mode text, form text, args jsonb, vote text,
    actual text, after_commit boolean, attempt int, outcome text, remaining_ms bigint,
    electorate int, period int, protocol text, result jsonb, has_references boolean,
    was_swept boolean, is_in_block boolean
) LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
BEGIN
    IF p_message <> '' THEN
        UPDATE concord_transaction t
        SET claimed_messages = coalesce(t.claimed_messages, '[]') || to_jsonb(p_message)
        WHERE t.gid = p_gid AND NOT coalesce(t.claimed_messages @> to_jsonb(p_message), false);
        IF NOT FOUND THEN RETURN; END IF;
    END IF;
    RETURN QUERY
    SELECT c.*, t.attempts > 0, EXISTS (SELECT FROM concord_branch b
        WHERE b.transaction_id = p_gid AND starts_with(b.participant, 'concord.atomic:'))
    FROM concord_transaction t, concord_claim_branches(t.gid, p_seqs) AS c WHERE t.gid = p_gid;
END $$;

CREATE OR REPLACE FUNCTION concord_vote(
    p_gid text, p_ballots jsonb, p_must boolean, p_patience_ms bigint, p_by text
) RETURNS TABLE (
    outcome text, reason text, decided_now boolean, mailbox text, pending int, unfinished int,
    ended boolean, register text, period int, electorate int, due text
) LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    v_was text;  -- the outcome before this call
    v_node text;
    v_version int;
    v_fresh int;  -- the number of new votes
    v_finished int;
    v_last boolean;
    v_refused text;  -- the reason to abort, if a new vote is no
    v_protocol text;
BEGIN
    PERFORM concord_make_durable();
    -- A batch of votes commits with the setting in concord.flush; see vote_many().
    IF current_setting('concord.flush', true) = 'off' THEN
        PERFORM set_config('concord.flush', current_setting('synchronous_commit'), true);
    END IF;
    SELECT t.outcome, t.reason, t.mailbox, t.pending, t.unfinished, t.ended_at IS NOT NULL,
            t.node, t.version, t.register, t.period, concord_electorate(t), t.protocol
        INTO v_was, reason, mailbox, pending, unfinished, ended, v_node, v_version, register,
            period, electorate, v_protocol
        FROM concord_transaction t WHERE t.gid = p_gid FOR NO KEY UPDATE;
    IF NOT FOUND AND p_must THEN
        RAISE EXCEPTION 'last agent of % may not commit: it has no row', p_gid
            USING ERRCODE = 'CC001';
    END IF;
    IF NOT FOUND THEN RETURN; END IF;
    WITH voted AS (
        UPDATE concord_branch b SET
            vote = x.vote, reason = x.reason, after_commit = x.after_commit,
            voted_at = clock_timestamp(), last_error = '', result = x.result, next_at = NULL,
            -- A one-phase branch has already committed, so an abort was forced by an operator.
            actual = CASE WHEN b.form = 'one_phase' AND x.actual = 'committed'
                               AND v_was = 'aborted' THEN 'heuristic_commit'
                          ELSE x.actual END,
            finished_at = CASE WHEN x.actual IS NOT NULL THEN clock_timestamp() END
        FROM jsonb_to_recordset(p_ballots) AS x(
            seq smallint, vote text, actual text, reason text, after_commit boolean, result jsonb)
        -- A vote on a branch that was finished meanwhile would count as finishing it again.
        WHERE b.transaction_id = p_gid AND b.seq = x.seq AND b.vote IS NULL AND b.actual IS NULL
            AND b.form <> 'forward'
        RETURNING b.seq, b.participant, b.form, b.vote, b.reason, b.actual, b.result
    ), events AS (
        INSERT INTO concord_event_row (kind, object, name, version, at, node, actor, data)
        SELECT 'branch.voted', 'transaction', p_gid, v_version + row_number() OVER (ORDER BY v.seq),
            clock_timestamp(), v_node, p_by, jsonb_build_object('seq', v.seq, 'vote', v.vote,
                'reason', v.reason, 'actual', v.actual, 'by', p_by)
                || CASE WHEN v.result <> '{}' THEN jsonb_build_object('result', v.result)
                        ELSE '{}' END
        FROM voted v
    )
    SELECT count(*), count(v.actual), coalesce(bool_or(v.form = 'last' AND v.vote = 'yes'), false),
            -- Prefer the reason of a participant that voted no itself to that of one that was
            -- skipped because of that vote.
            (array_agg(v.participant || ' voted no: ' || v.reason
                    ORDER BY starts_with(v.reason, 'not run, because '), v.seq)
                FILTER (WHERE v.vote = 'no'))[1]
        INTO v_fresh, v_finished, v_last, v_refused FROM voted v;
    pending := pending - v_fresh;
    unfinished := unfinished - v_finished;
    IF (v_last OR p_must) AND (v_was IS NOT NULL OR pending > 0 OR v_refused IS NOT NULL) THEN
        RAISE EXCEPTION 'last agent of % may not commit: outcome %, % votes missing',
            p_gid, coalesce(v_was, 'none'), pending USING ERRCODE = 'CC001';
    END IF;
    outcome := v_was;
    IF v_was IS NULL AND v_refused IS NOT NULL THEN
        due := 'aborted';
        reason := v_refused;
    ELSIF v_was IS NULL AND pending = 0 THEN
        -- With an external register, an earlier call may have recorded a no vote.
        due := CASE WHEN register <> 'database' AND v_protocol <> 'paxos' AND EXISTS (
            SELECT FROM concord_branch b WHERE b.transaction_id = p_gid AND b.vote = 'no')
            THEN 'aborted' ELSE 'committed' END;
        IF v_protocol = '3pc' AND due = 'committed' THEN
            due := NULL;  -- the participants must pre-commit first
        END IF;
    END IF;
    IF due IS NOT NULL AND (register = 'database' OR v_protocol = 'paxos') THEN
        outcome := due;
        due := NULL;
    END IF;
    decided_now := v_was IS NULL AND outcome IS NOT NULL;
    IF (outcome IS NULL AND due IS NULL AND pending > 0
            AND v_protocol NOT IN ('saga', '2pc-last'))
        OR v_protocol = 'paxos' THEN
        -- A vote that a power cut loses is cast again from the prepared branch, and the deciding
        -- vote flushes all earlier ones. Paxos votes are durable in their registers. Votes of saga
        -- steps, and votes before a last resource, let other work start, so they must be durable.
        -- So must the votes whose results other branches may use.
        PERFORM set_config('synchronous_commit', 'off', true) WHERE NOT EXISTS (SELECT FROM concord_branch r
            WHERE r.transaction_id = p_gid AND jsonb_typeof(r.args) = 'array');
    END IF;
    IF v_fresh > 0 THEN
        unfinished := concord_settle(p_gid, v_was, outcome, reason, pending, unfinished,
            v_version + v_fresh, p_patience_ms, v_node, p_by);
        ended := outcome IS NOT NULL AND unfinished = 0;
    END IF;
    RETURN NEXT;
END $$;

CREATE OR REPLACE FUNCTION concord_await_votes(p_gid text, p_own int, p_wait_ms int)
RETURNS void LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    v_until timestamptz := clock_timestamp() + p_wait_ms * interval '1 millisecond';
    v_is_waiting boolean;
BEGIN
    LOOP
        SELECT t.outcome IS NULL AND t.pending > p_own INTO v_is_waiting
            FROM concord_transaction t WHERE t.gid = p_gid;
        EXIT WHEN v_is_waiting IS NOT TRUE OR clock_timestamp() >= v_until;
        PERFORM pg_sleep(0.0005);  -- which PostgreSQL rounds up to a millisecond
    END LOOP;
END $$;

CREATE OR REPLACE FUNCTION concord_snapshots(p_gids text[]) RETURNS TABLE (
    gid text, node text, protocol text, outcome text, expired boolean, ended boolean,
    continue_due boolean, deadline_ms bigint, remaining_ms bigint, register text, period int,
    seq smallint, participant text, branch_node text, "using" text, mode text,
    form text, vote text, actual text, after_commit boolean, precommitted boolean,
    after jsonb, due boolean, begun boolean, has_failed boolean
) LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
BEGIN
    RETURN QUERY
    SELECT t.gid::text, t.node::text, t.protocol::text, t.outcome::text,
        t.deadline_at <= clock_timestamp(), t.ended_at IS NOT NULL,
        t.then_signature IS NOT NULL AND t.continued_at IS NULL,
        (extract(epoch FROM t.deadline_at - t.created_at) * 1000)::bigint,
        (extract(epoch FROM t.deadline_at - clock_timestamp()) * 1000)::bigint,
        t.register::text, t.period,
        b.seq, b.participant::text, b.node::text, b."using"::text, b.mode::text,
        b.form::text, b.vote::text, b.actual::text, b.after_commit,
        b.precommitted_at IS NOT NULL, b.after, coalesce(b.next_at <= clock_timestamp(), true),
        b.attempts > 0 OR b.last_error <> '', b.next_at IS NOT NULL
    -- With a plain join, a plan that was cached for a small table could read all its rows.
    FROM concord_transaction t,
        LATERAL (SELECT * FROM concord_branch r WHERE r.transaction_id = t.gid OFFSET 0) b
    WHERE t.gid = ANY(p_gids) ORDER BY t.gid, b.seq;
END $$;
