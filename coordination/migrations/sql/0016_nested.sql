-- concord_enlist: add the branches that the body of a branch has enlisted, before its own work lasts.
--   p_parent    that branch, by seq; while it has not voted, nothing can be committed
--   p_branches  [{participant, node, using, mode, args}]; none: is that what it was before, too?
--   p_most      how many branches a transaction may have
--   → 'enlisted' with their seqs in order, also if an earlier attempt at the body had enlisted the
--     same; 'differs' if that had enlisted something else; 'late' after the vote or the decision; 'full'. No row when the
--     transaction is unknown or forgotten
-- Others may say no from now on, so no branch may decide by its own commit any more. The attempt at
-- the body is counted, so that those after it know that they are not the first.
CREATE OR REPLACE FUNCTION concord_enlist(p_gid text, p_parent int, p_branches jsonb, p_most int, p_by text)
RETURNS TABLE (answer text, seqs int[]) LANGUAGE plpgsql AS $$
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
    ) SELECT p_gid, b.seq, p_parent, b.participant, b.node, b."using", b.mode, b.form, b.args, '[]', '',
        false, 0, ''
        FROM jsonb_to_recordset(v_added) AS b(
            seq smallint, participant text, node text, "using" text, mode text, form text, args jsonb);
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
