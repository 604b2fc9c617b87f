CREATE OR REPLACE FUNCTION concord_claim_branches(p_gid text, p_seqs int[]) RETURNS TABLE (
    seq int, participant text, "using" text, mode text, form text, args jsonb, vote text,
    actual text, after_commit boolean, attempt int, outcome text, remaining_ms bigint,
    electorate int, period int, protocol text, result jsonb, has_references boolean
) LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    v_has_references boolean;
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true);
    PERFORM FROM concord_transaction t WHERE t.gid = p_gid FOR NO KEY UPDATE;
    v_has_references := EXISTS (SELECT FROM concord_branch r
            WHERE r.transaction_id = p_gid AND jsonb_typeof(r.args) = 'array');
    RETURN QUERY
    WITH claimed AS (
        UPDATE concord_branch b SET attempts = b.attempts + 1
        WHERE b.transaction_id = p_gid AND b.seq = ANY(p_seqs)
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
    FROM claimed c JOIN concord_transaction t ON t.gid = p_gid ORDER BY c.seq;
END $$;

CREATE OR REPLACE FUNCTION concord_claim(p_gid text, p_seqs int[]) RETURNS TABLE (
    seq int, participant text, "using" text, mode text, form text, args jsonb, vote text,
    actual text, after_commit boolean, attempt int, outcome text, remaining_ms bigint,
    electorate int, period int, protocol text
) LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true);
    PERFORM FROM concord_transaction t WHERE t.gid = p_gid FOR NO KEY UPDATE;
    RETURN QUERY
    WITH claimed AS (
        UPDATE concord_branch b SET attempts = b.attempts + 1
        WHERE b.transaction_id = p_gid AND b.seq = ANY(p_seqs) AND NOT EXISTS (SELECT FROM concord_branch r
            WHERE r.transaction_id = p_gid AND jsonb_typeof(r.args) = 'array')
        RETURNING b.*
    )
    SELECT c.seq::int, c.participant::text, c."using"::text, c.mode::text, c.form::text, c.args,
        c.vote::text, c.actual::text, c.after_commit, c.attempts, t.outcome::text,
        (extract(epoch FROM t.deadline_at - clock_timestamp()) * 1000)::bigint,
        concord_electorate(t), t.period, t.protocol::text
    FROM claimed c JOIN concord_transaction t ON t.gid = p_gid ORDER BY c.seq;
END $$;
