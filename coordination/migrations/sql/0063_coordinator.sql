-- The coordinator's commits are durable where synchronous_commit is off.

CREATE OR REPLACE FUNCTION concord_begin(
    p_gid text, p_name text, p_protocol text, p_node text, p_key text, p_digest text,
    p_deadline_ms bigint, p_patience_ms bigint, p_mailbox text, p_then jsonb,
    p_branches jsonb, p_by text, p_register text, p_period int
) RETURNS TABLE (created boolean, digest text, outcome text, reason text) LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    v_deadline timestamptz := v_now + p_deadline_ms * interval '1 millisecond';
    v_count int := jsonb_array_length(p_branches);
    -- The steps after a saga's pivot do not vote.
    v_pending int := jsonb_array_length(
        jsonb_path_query_array(p_branches, '$[*] ? (@.form != "forward")'));
BEGIN
    PERFORM concord_make_durable();
    LOOP
        INSERT INTO concord_transaction AS t (
            gid, name, protocol, node, key, digest, reason, decided_by, pending, unfinished,
            heuristic, version, created_at, deadline_at, next_at, attempts, mailbox, then_signature,
            register, period
        ) VALUES (
            p_gid, p_name, p_protocol, p_node, p_key, p_digest, '', '', v_pending,
            v_count + (p_then IS NOT NULL)::int, '', 1, v_now, v_deadline,
            least(v_deadline, v_now + p_patience_ms * interval '1 millisecond'), 0, p_mailbox,
            p_then, p_register, p_period
        ) ON CONFLICT (gid) DO NOTHING;
        EXIT WHEN FOUND;
        RETURN QUERY SELECT false, t.digest::text, t.outcome::text, t.reason
            FROM concord_transaction t WHERE t.gid = p_gid;
        IF FOUND THEN RETURN; END IF;
        -- The conflicting row was pruned in the meantime, so try again.
    END LOOP;
    INSERT INTO concord_branch (
        transaction_id, seq, participant, node, "using", mode, form, args, after, reason,
        after_commit, attempts, last_error
    ) SELECT p_gid, b.seq, b.participant, b.node, b."using", b.mode, b.form, b.args,
        coalesce(b.after, '[]'), '', false, 0, ''
        FROM jsonb_to_recordset(p_branches) AS b(
            seq smallint, participant text, node text, "using" text, mode text, form text,
            args jsonb, after jsonb);
    PERFORM concord_emit('transaction.begun', p_gid, 1, p_node, p_by, jsonb_build_object(
        'name', p_name, 'protocol', p_protocol, 'register', p_register, 'node', p_node,
        'key', p_key, 'deadline_at', v_deadline, 'branches', p_branches, 'by', p_by));
    RETURN QUERY SELECT true, p_digest, NULL::text, NULL::text;
END $$;


CREATE OR REPLACE FUNCTION concord_enlist(
    p_gid text, p_parent int, p_branches jsonb, p_most int, p_by text
) RETURNS TABLE (answer text, seqs int[]) LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    v_number int := jsonb_array_length(p_branches);
    v_node text;
    v_version int;
    v_outcome text;
    v_late boolean;
    v_last int;
    v_known jsonb;
    v_added jsonb;
BEGIN
    PERFORM concord_make_durable();
    SELECT t.node, t.version, t.outcome INTO v_node, v_version, v_outcome
        FROM concord_transaction t WHERE t.gid = p_gid FOR NO KEY UPDATE;
    IF NOT FOUND THEN RETURN; END IF;
    SELECT v_outcome IS NOT NULL OR bool_or(b.seq = p_parent AND b.vote IS NOT NULL), max(b.seq),
            array_agg(b.seq::int ORDER BY b.seq) FILTER (WHERE b.parent = p_parent),
            jsonb_agg(jsonb_build_object('participant', b.participant, 'node', b.node,
                'using', b."using", 'mode', b.mode, 'args', b.args) ORDER BY b.seq)
                FILTER (WHERE b.parent = p_parent)
        INTO v_late, v_last, seqs, v_known FROM concord_branch b WHERE b.transaction_id = p_gid;
    answer := CASE WHEN coalesce(v_known, '[]') = p_branches THEN 'enlisted'
                   WHEN v_late THEN 'late'
                   WHEN v_known IS NOT NULL THEN 'differs'
                   WHEN v_last + v_number > p_most THEN 'full' END;
    IF answer IS NOT NULL THEN
        RETURN NEXT;
        RETURN;
    END IF;
    SELECT jsonb_agg(b.value || jsonb_build_object('seq', v_last + b.place, 'form', 'prepare')
                     ORDER BY b.place), array_agg((v_last + b.place)::int ORDER BY b.place)
        INTO v_added, seqs FROM jsonb_array_elements(p_branches) WITH ORDINALITY AS b(value, place);
    INSERT INTO concord_branch (
        transaction_id, seq, parent, participant, node, "using", mode, form, args, after, reason,
        after_commit, attempts, last_error
    ) SELECT p_gid, b.seq, p_parent, b.participant, b.node, b."using", b.mode, b.form, b.args,
        '[]', '',
        false, 0, ''
        FROM jsonb_to_recordset(v_added) AS b(
            seq smallint, participant text, node text, "using" text, mode text, form text,
            args jsonb);
    -- The new branches may vote no, so no branch can decide by its own commit any more. Count the
    -- parent's attempt, so that a later attempt knows that it is not the first.
    UPDATE concord_branch b SET attempts = b.attempts + (b.seq = p_parent)::int,
        form = CASE WHEN b.form IN ('last', 'one_phase') THEN 'prepare' ELSE b.form END
        WHERE b.transaction_id = p_gid AND (b.seq = p_parent OR b.form IN ('last', 'one_phase'));
    UPDATE concord_transaction t SET pending = t.pending + v_number,
        unfinished = t.unfinished + v_number, version = t.version + 1 WHERE t.gid = p_gid;
    PERFORM concord_emit('branch.enlisted', p_gid, v_version + 1, v_node, p_by,
        jsonb_build_object('seq', p_parent, 'branches', v_added, 'by', p_by));
    answer := 'enlisted';
    RETURN NEXT;
END $$;


CREATE OR REPLACE FUNCTION concord_vote(
    p_gid text, p_ballots jsonb, p_must boolean, p_patience_ms bigint, p_by text
) RETURNS TABLE (
    outcome text, reason text, decided_now boolean, mailbox text, pending int, unfinished int,
    ended boolean, register text, period int, electorate int, due text
) LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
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


CREATE OR REPLACE FUNCTION concord_decide(
    p_gid text, p_outcome text, p_reason text, p_force boolean, p_patience_ms bigint, p_by text,
    p_held boolean
) RETURNS TABLE (
    outcome text, reason text, decided_now boolean, mailbox text, pending int, unfinished int,
    ended boolean, register text, period int, electorate int, due text
) LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    v_node text;
    v_version int;
    v_settling boolean;
    v_refused boolean;
    v_pivot smallint;
    v_protocol text;
BEGIN
    PERFORM concord_make_durable();
    SELECT t.outcome, t.reason, t.mailbox, t.pending, t.unfinished, t.ended_at IS NOT NULL,
            t.node, t.version, t.register, t.period, concord_electorate(t), t.protocol
        INTO outcome, reason, mailbox, pending, unfinished, ended, v_node, v_version, register,
            period, electorate, v_protocol
        FROM concord_transaction t WHERE t.gid = p_gid FOR NO KEY UPDATE;
    IF NOT FOUND THEN RETURN; END IF;
    -- With an external register, a no vote may have been recorded without an outcome.
    SELECT EXISTS (SELECT FROM concord_branch b WHERE b.transaction_id = p_gid AND b.vote = 'no')
        INTO v_refused;
    -- If only the vote of a one-phase branch or a pivot is missing, that branch may have committed
    -- already, so only its own result can decide. A pivot is not run after a no vote.
    SELECT EXISTS (SELECT FROM concord_branch b WHERE b.transaction_id = p_gid AND pending = 1
                   AND b.form IN ('one_phase', 'pivot') AND b.vote IS NULL)
            AND NOT v_refused AND NOT p_force
        INTO v_settling;
    decided_now := outcome IS NULL AND (p_held
        OR (NOT v_settling AND (p_outcome = 'aborted' OR pending = 0)));
    IF decided_now AND register <> 'database' AND NOT p_held THEN
        decided_now := false;
        due := CASE WHEN v_refused THEN 'aborted'
                    -- All votes are in, so the pivot has committed.
                    WHEN v_protocol = 'saga' AND pending = 0 THEN 'committed'
                    ELSE p_outcome END;
    END IF;
    IF due = 'aborted' AND v_protocol = 'saga' AND pending > 1 THEN
        -- The pivot has not started, but could start and commit before the register holds the
        -- abort. Prevent that by recording a no vote for it.
        UPDATE concord_branch b SET vote = 'no', actual = 'aborted', voted_at = clock_timestamp(),
            finished_at = clock_timestamp(), reason = 'never asked for: ' || p_reason
            WHERE b.transaction_id = p_gid AND b.form = 'pivot' AND b.vote IS NULL
                AND b.actual IS NULL
            RETURNING b.seq INTO v_pivot;
        IF v_pivot IS NOT NULL THEN
            v_version := v_version + 1;
            PERFORM concord_emit('branch.voted', p_gid, v_version, v_node, p_by, jsonb_build_object(
                'seq', v_pivot, 'vote', 'no', 'reason', 'never asked for: ' || p_reason,
                'actual', 'aborted', 'by', p_by));
            pending := pending - 1;
            unfinished := concord_settle(p_gid, NULL, NULL, reason, pending, unfinished - 1,
                v_version, p_patience_ms, v_node, p_by);
        END IF;
    END IF;
    -- If a crash loses this copy of the outcome, it is read from the register again.
    IF p_held THEN
        PERFORM set_config('synchronous_commit', 'off', true);
    END IF;
    IF decided_now THEN
        outcome := p_outcome;
        reason := p_reason;
        unfinished := concord_settle(p_gid, NULL, outcome, reason, pending, unfinished, v_version,
            p_patience_ms, v_node, p_by);
        ended := unfinished = 0;
    END IF;
    RETURN NEXT;
END $$;
