-- The PostgreSQL functions of the coordinator's database. Those of the participants' databases are
-- in transactions/branches/functions.sql.
--
-- This is a readable copy that a test compares with a migrated database. Editing it changes no
-- database; see "PostgreSQL functions" in coordination/migrations/README.md.
--
-- A function that changes a transaction first locks its row, and then its branches. Under READ
-- COMMITTED, each later statement takes a new snapshot, and therefore sees the work of the row's
-- earlier holders. A caller that changes several transactions in one commit does so in gid order.
-- Every change inserts its events in the same commit. `version` numbers one transaction's events
-- without gaps.
--
-- A function whose commit the protocol relies on calls concord_make_durable, which is among the
-- participants' functions.
--
-- The operations' SET clauses force index scans. A connection caches a plan until the table is next
-- analyzed, and a plan made for an empty table would read all of it. JIT is off because a disabled
-- plan type has a cost that would trigger compilation. Some force generic plans, because PostgreSQL
-- would otherwise plan their statements again in every call.
--
-- These functions run on Django's connections, where Concord prepares no statement by default. A
-- query on the path of every commit is therefore a function too, whose plan the session caches.
--
-- Names (`Form` in transactions/core/types.py describes the roles of branches):
--   seq            a branch's number within its transaction
--   after          the branches whose votes a branch waits for, as in a saga
--   args           an object, or an array if the arguments refer to the results of other branches
--   result         what the participant returned; NULL while unknown, and {} for nothing
--   actual         how a branch really finished; NULL until then
--   pending        the number of votes that are missing
--   unfinished     the number of unfinished branches, plus one for an unsent `then` task
--   ended          decided, with nothing unfinished
--   register       where the outcome is decided: 'database' is the transaction's row, and any other
--                  value is an external register
--   told           a CTE that emits events
--   p_by           the process or operator to record in the events
--   p_patience_ms  the time until the sweeper resends the transaction's messages
--
-- concord_vote, concord_decide, concord_precommit and concord_finish return the transaction's
-- status, or no row if the gid is unknown or pruned. The status includes:
--   decided_now    whether this call wrote the outcome
--   due            the outcome that the caller must now propose to the external register
--   electorate     see concord_electorate
--   mailbox        where to notify the waiting caller of the outcome


-- --- Operations ----------------------------------------------------------------------------------


-- Insert a transaction and its branches. p_branches is [{seq, participant, node, using, mode, form,
-- args, after}], and p_then is the Celery signature to send after the decision. p_period is the
-- retention period of an external register.
-- Called by CoordinatorStore.begin() and start_begin().
--
-- If the gid exists, returns created = false with that transaction's digest, outcome and reason.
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


-- Add the branches of a nested transaction that the branch p_parent opened. The transaction cannot
-- commit in the meantime, because the parent has not voted. p_branches is [{participant, node,
-- using, mode, args}], and may be empty to check that no earlier attempt added any.
-- Called by CoordinatorStore.enlist().
--
-- Returns no row for an unknown gid, and otherwise the seqs of the parent's branches with an
-- answer:
--   enlisted  they were added, by this attempt or identically by an earlier one
--   late      the parent has voted, or the transaction is decided
--   differs   an earlier attempt added other branches
--   full      the transaction would have more than p_most branches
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


-- Count a new attempt at each branch in p_seqs, and return the data needed to run it, with the
-- outcome and the time left. Unknown branches are omitted. The claim excludes no other worker. It
-- commits without waiting for the disk, because only the count could be lost.
-- Called by concord_claim_work.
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
        RETURNING b.*
    )
    SELECT c.seq::int, c.participant::text, c."using"::text, c.mode::text, c.form::text, c.args,
        c.vote::text, c.actual::text, c.after_commit, c.attempts, t.outcome::text,
        (extract(epoch FROM t.deadline_at - clock_timestamp()) * 1000)::bigint,
        concord_electorate(t), t.period, t.protocol::text, c.result, v_has_references
    -- With c.transaction_id, a plan that was cached for a small table could read all its rows.
    FROM claimed c JOIN concord_transaction t ON t.gid = p_gid ORDER BY c.seq;
END $$;


-- concord_claim_branches, with two facts about the transaction. Unless p_message is empty, it is the
-- id of the message that requests the branches, and a repeated id claims none.
-- Called by CoordinatorStore.claim_many().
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


-- Record votes, and the outcome if they decide it. p_ballots is [{seq, vote, actual, reason,
-- after_commit, result}]. Only a branch's first vote counts.
-- Called by CoordinatorStore.vote() and vote_many(), and by a last agent in its own transaction.
--
-- With an external register, the outcome is returned in `due` instead of being written. Paxos
-- Commit is the exception: its votes are already in their registers, so they decide here too.
--
-- A last agent is a branch whose work commits together with the outcome. It passes p_must. Unless
-- its vote commits the transaction, the function raises CC001, which rolls that work back.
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


-- Wait up to p_wait_ms until the transaction is decided, or at most p_own votes are missing. A poll
-- in here costs a small fraction of one from the caller.
-- Called by CoordinatorStore.await_votes().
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


-- Read transactions, with one row for each branch, in the order of gid and seq.
-- Called by CoordinatorStore.snapshots() and await_votes().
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


-- Propose an outcome. The first outcome wins, and a commit needs all votes.
-- Called by CoordinatorStore.decide().
--
--   p_force  an operator's abort, which is allowed even if a branch may already have committed
--   p_held   p_outcome is the value that the external register holds, so copy it to the row
--
-- The returned outcome is NULL if it cannot be decided yet, or if the caller must first propose
-- `due` to the external register.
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


-- Record that branches of a three-phase commit have pre-committed: they know that all votes are
-- yes. Commits without waiting for the disk, because the participants keep their own record of it.
-- Called by CoordinatorStore.precommitted().
CREATE OR REPLACE FUNCTION concord_precommit(p_gid text, p_seqs int[], p_by text) RETURNS TABLE (
    outcome text, reason text, decided_now boolean, mailbox text, pending int, unfinished int,
    ended boolean, register text, period int, electorate int, due text
) LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    v_node text;
    v_version int;
    v_fresh int;
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true);
    SELECT t.outcome, t.reason, t.mailbox, t.pending, t.unfinished, t.ended_at IS NOT NULL,
            t.node, t.version, t.register, t.period, concord_electorate(t)
        INTO outcome, reason, mailbox, pending, unfinished, ended, v_node, v_version, register,
            period, electorate
        FROM concord_transaction t WHERE t.gid = p_gid FOR NO KEY UPDATE;
    IF NOT FOUND THEN RETURN; END IF;
    WITH done AS (
        UPDATE concord_branch b SET precommitted_at = clock_timestamp(), last_error = ''
        WHERE b.transaction_id = p_gid AND b.seq = ANY(p_seqs) AND b.precommitted_at IS NULL
            AND outcome IS NULL AND pending = 0
        RETURNING b.seq
    ), told AS (
        INSERT INTO concord_event_row (kind, object, name, version, at, node, actor, data)
        SELECT 'branch.precommitted', 'transaction', p_gid,
            v_version + row_number() OVER (ORDER BY d.seq), clock_timestamp(), v_node, p_by,
            jsonb_build_object('seq', d.seq, 'by', p_by)
        FROM done d
    )
    SELECT count(*) INTO v_fresh FROM done;
    UPDATE concord_transaction t SET version = t.version + v_fresh WHERE t.gid = p_gid;
    decided_now := false;
    RETURN NEXT;
END $$;


-- Record how branches finished after the decision, and end the transaction after the last one.
-- p_results is [{seq, actual, reason, result}], where seq 0 means the `then` task was sent. Raises
-- CC002 if there is no outcome yet.
-- Called by CoordinatorStore.finish(), start_finish() and mark_continued().
--
-- Commits without waiting for the disk. If a crash loses a result, the sweeper finishes the branch
-- again, and the participant's witness gives the same result.
CREATE OR REPLACE FUNCTION concord_finish(p_gid text, p_results jsonb, p_by text) RETURNS TABLE (
    outcome text, reason text, decided_now boolean, mailbox text, pending int, unfinished int,
    ended boolean, register text, period int, electorate int, due text
) LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    v_node text;
    v_version int;
    v_fresh int;
    v_continues boolean;
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true);
    SELECT t.outcome, t.reason, t.mailbox, t.pending, t.unfinished, t.ended_at IS NOT NULL,
            t.node, t.version, t.then_signature IS NOT NULL AND t.continued_at IS NULL,
            t.register, t.period, concord_electorate(t)
        INTO outcome, reason, mailbox, pending, unfinished, ended, v_node, v_version, v_continues,
            register, period, electorate
        FROM concord_transaction t WHERE t.gid = p_gid FOR NO KEY UPDATE;
    IF NOT FOUND THEN RETURN; END IF;
    IF outcome IS NULL THEN
        RAISE EXCEPTION 'branch of % finished before the decision', p_gid USING ERRCODE = 'CC002';
    END IF;
    WITH done AS (
        UPDATE concord_branch b SET
            actual = x.actual, finished_at = clock_timestamp(), last_error = '', next_at = NULL,
            result = coalesce(b.result, x.result),
            reason = CASE WHEN coalesce(x.reason, '') = '' THEN b.reason ELSE x.reason END
        FROM jsonb_to_recordset(p_results) AS x(
            seq smallint, actual text, reason text, result jsonb)
        WHERE b.transaction_id = p_gid AND b.seq = x.seq AND b.actual IS NULL
        RETURNING b.seq, b.actual, b.reason,
            CASE WHEN x.result IS NOT NULL THEN b.result END AS result
    ), told AS (
        INSERT INTO concord_event_row (kind, object, name, version, at, node, actor, data)
        SELECT 'branch.finished', 'transaction', p_gid,
            v_version + row_number() OVER (ORDER BY d.seq),
            clock_timestamp(), v_node, p_by, jsonb_build_object('seq', d.seq, 'actual', d.actual,
                'reason', d.reason, 'by', p_by)
                || CASE WHEN d.result <> '{}' THEN jsonb_build_object('result', d.result)
                        ELSE '{}' END
        FROM done d
    )
    SELECT count(*) INTO v_fresh FROM done;
    v_continues := v_continues AND p_results @> '[{"seq": 0}]';
    IF v_continues THEN
        v_fresh := v_fresh + 1;
        UPDATE concord_transaction t SET continued_at = clock_timestamp() WHERE t.gid = p_gid;
        PERFORM concord_emit('transaction.continued', p_gid, v_version + v_fresh, v_node, p_by,
            '{}');
    END IF;
    decided_now := false;
    IF v_fresh > 0 THEN
        unfinished := concord_settle(p_gid, outcome, outcome, reason, pending, unfinished - v_fresh,
            v_version + v_fresh, 0, v_node, p_by);
        ended := unfinished = 0;
    END IF;
    RETURN NEXT;
END $$;


-- Append an event that changes no vote or outcome, such as branch.sent or branch.delayed. Returns
-- false for an unknown gid. If p_seq is not 0, also save that branch's last error and the time of
-- its next attempt; a NULL leaves either unchanged.
-- Called by CoordinatorStore.append_event().
CREATE OR REPLACE FUNCTION concord_note(
    p_gid text, p_kind text, p_seq int, p_data jsonb, p_error text, p_retry_ms bigint, p_by text
) RETURNS boolean LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    v_version int;
    v_node text;
BEGIN
    UPDATE concord_transaction t SET version = version + 1 WHERE t.gid = p_gid
        RETURNING t.version, t.node INTO v_version, v_node;
    IF NOT FOUND THEN RETURN false; END IF;
    IF p_seq > 0 THEN
        UPDATE concord_branch b SET
            last_error = coalesce(p_error, b.last_error),
            next_at = coalesce(clock_timestamp() + p_retry_ms * interval '1 millisecond', b.next_at)
        WHERE b.transaction_id = p_gid AND b.seq = p_seq;
    END IF;
    PERFORM concord_emit(p_kind, p_gid, v_version, v_node, p_by, p_data);
    RETURN true;
END $$;


-- --- Helpers -------------------------------------------------------------------------------------


-- Write a locked transaction's new outcome and counts to its row, and emit the events of its
-- decision and its end if they happen now. p_was is the outcome before the caller's change.
-- p_version already includes the caller's events. Returns the new value of `unfinished`.
-- Called by concord_vote, concord_decide and concord_finish.
CREATE OR REPLACE FUNCTION concord_settle(
    p_gid text, p_was text, p_outcome text, p_reason text, p_pending int, p_unfinished int,
    p_version int, p_patience_ms bigint, p_node text, p_by text
) RETURNS int LANGUAGE plpgsql AS $$
DECLARE
    v_decides boolean := p_was IS NULL AND p_outcome IS NOT NULL;
    v_at timestamptz := clock_timestamp();
    v_steps int;
    v_ends boolean;
    v_heuristic text := '';
BEGIN
    IF v_decides THEN
        p_version := p_version + 1;
        PERFORM concord_emit('transaction.decided', p_gid, p_version, p_node, p_by,
            jsonb_build_object('outcome', p_outcome, 'reason', p_reason, 'by', p_by));
        IF EXISTS (SELECT FROM concord_branch b WHERE b.transaction_id = p_gid
                   AND (b.mode = 'saga' OR b.after <> '[]')) THEN
            v_steps := concord_end_steps(p_gid, p_outcome, v_at, p_version, p_node, p_by);
            p_unfinished := p_unfinished - v_steps;
            p_version := p_version + v_steps;
        END IF;
    END IF;
    v_ends := p_outcome IS NOT NULL AND p_unfinished = 0;
    IF v_ends THEN
        p_version := p_version + 1;
        -- Summarize the branches that were finished against the outcome, if any.
        SELECT CASE
                WHEN bool_or(b.actual = 'heuristic_hazard') THEN 'hazard'
                WHEN NOT bool_or(b.actual LIKE 'heuristic%') THEN ''
                WHEN bool_and(b.actual IN ('heuristic_rollback', 'read_only')) THEN 'rollback'
                WHEN bool_and(b.actual IN ('heuristic_commit', 'read_only')) THEN 'commit'
                ELSE 'mixed' END
            INTO v_heuristic FROM concord_branch b WHERE b.transaction_id = p_gid;
        PERFORM concord_emit('transaction.ended', p_gid, p_version, p_node, p_by,
            jsonb_build_object('outcome', p_outcome, 'heuristic', v_heuristic));
    END IF;
    UPDATE concord_transaction t SET
        outcome = p_outcome, reason = p_reason, pending = p_pending, unfinished = p_unfinished,
        version = p_version, heuristic = v_heuristic,
        decided_at = CASE WHEN v_decides THEN v_at ELSE t.decided_at END,
        decided_by = CASE WHEN v_decides THEN p_by ELSE t.decided_by END,
        attempts = CASE WHEN v_decides THEN 0 ELSE t.attempts END,
        ended_at = CASE WHEN v_ends THEN clock_timestamp() ELSE t.ended_at END,
        next_at = CASE WHEN v_ends THEN NULL
                       WHEN v_decides
                           THEN clock_timestamp() + p_patience_ms * interval '1 millisecond'
                       ELSE t.next_at END
    WHERE t.gid = p_gid;
    RETURN p_unfinished;
END $$;


-- Finish the branches for which the decision leaves nothing to do, and return their number. After a
-- commit, these are the completed steps of a saga. After an abort, they are the branches that never
-- started, because a branch in their `after` had not voted yes or read-only. p_version is the
-- version before their events.
-- Called by concord_settle.
CREATE OR REPLACE FUNCTION concord_end_steps(
    p_gid text, p_outcome text, p_at timestamptz, p_version int, p_node text, p_by text
) RETURNS int LANGUAGE plpgsql AS $$
DECLARE
    v_ended int;
BEGIN
    WITH done AS (
        UPDATE concord_branch b SET actual = p_outcome, finished_at = p_at,
            reason = CASE WHEN p_outcome = 'aborted' THEN 'never asked for' ELSE b.reason END
        WHERE b.transaction_id = p_gid AND b.actual IS NULL AND CASE p_outcome
            WHEN 'committed' THEN b.mode = 'saga' AND b.vote = 'yes' AND NOT b.after_commit
            ELSE b.vote IS NULL AND EXISTS (
                SELECT FROM concord_branch before
                WHERE before.transaction_id = p_gid AND b.after @> to_jsonb(before.seq)
                    AND coalesce(before.vote, '') NOT IN ('yes', 'read_only')) END
        RETURNING b.seq, b.actual, b.reason
    ), told AS (
        INSERT INTO concord_event_row (kind, object, name, version, at, node, actor, data)
        SELECT 'branch.finished', 'transaction', p_gid,
            p_version + row_number() OVER (ORDER BY d.seq),
            p_at, p_node, p_by, jsonb_build_object('seq', d.seq, 'actual', d.actual,
                'reason', d.reason, 'by', p_by)
        FROM done d
    )
    SELECT count(*) INTO v_ended FROM done;
    RETURN v_ended;
END $$;


-- Describe how a Paxos quorum decides the transaction. Returns the number of branches for Paxos
-- Commit, where each vote has its own register, and 0 if one register holds the outcome. Returns
-- NULL if no quorum decides, and for a saga, whose steps must not be finished independently.
-- Called by the operations, and by the queries for status, pruning and stuck transactions.
CREATE OR REPLACE FUNCTION concord_electorate(t concord_transaction)
RETURNS int LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF t.register <> 'paxos' OR t.protocol = 'saga' THEN RETURN NULL; END IF;
    IF t.protocol <> 'paxos' THEN RETURN 0; END IF;
    RETURN (SELECT count(*) FROM concord_branch b WHERE b.transaction_id = t.gid);
END $$;


-- Insert one event of a transaction. It is not LANGUAGE sql, which would be planned on every call.
-- Called by the functions above, unless they emit an event for each of several branches.
CREATE OR REPLACE FUNCTION concord_emit(
    p_kind text, p_gid text, p_version int, p_node text, p_by text, p_data jsonb
) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO concord_event_row (kind, object, name, version, at, node, actor, data)
    VALUES (p_kind, 'transaction', p_gid, p_version, clock_timestamp(), p_node, p_by, p_data);
END $$;


-- Reject a change of an outcome that is already set, by any writer, including psql.
-- Called by the trigger concord_transaction_freeze on concord_transaction, only for such a change.
CREATE OR REPLACE FUNCTION concord_freeze_outcome() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    RAISE EXCEPTION 'outcome of % is % and cannot become %', OLD.gid, OLD.outcome, NEW.outcome
        USING ERRCODE = 'integrity_constraint_violation';
END $$;
