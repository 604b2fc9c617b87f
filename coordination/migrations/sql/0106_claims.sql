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
