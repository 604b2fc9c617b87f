CREATE OR REPLACE FUNCTION concord_task_start(p_receipts jsonb, p_attempt jsonb)
RETURNS text LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    v_at timestamptz := p_attempt ->> 'at';
    v_until timestamptz := now() + make_interval(secs => (p_attempt -> 'timeout_s')::float8);
    v_is_last boolean := (p_attempt -> 'is_last')::boolean;
    v_workers jsonb := jsonb_build_array(p_attempt -> 'worker');
    v_started text;
BEGIN
    WITH started AS (
        UPDATE concord_task t SET status = 'RUNNING', receipt = p_receipts ->> t.id,
            is_last = v_is_last, workers = v_workers, heard_until = v_until,
            is_prefetched = p_attempt -> 'prefetched' ? t.id,
            started_at = greatest(v_at, t.enqueued_at),
            last_attempted_at = greatest(v_at, t.enqueued_at)
        WHERE t.ctid = ANY (ARRAY(
            SELECT f.ctid FROM concord_task f
            WHERE f.id = ANY (ARRAY(SELECT jsonb_object_keys(p_receipts)))
                AND (f.status = 'READY' AND f.started_at IS NULL AND f.retries = 0
                    OR f.status = 'RUNNING' AND f.receipt = p_receipts ->> f.id)
            FOR UPDATE SKIP LOCKED))
        RETURNING t.id)
    SELECT string_agg(s.id, E'\n') INTO v_started FROM started s;
    RETURN v_started;
END $$;

CREATE OR REPLACE FUNCTION concord_task_start_reserved(p_taken text, p_op text, p_attempt jsonb)
RETURNS text LANGUAGE plpgsql STRICT AS $$
DECLARE
    v_lines text[] := string_to_array(p_taken, E'\n');
    v_pairs text[] := '{}';
    v_idle int := p_attempt ->> 'idle_workers';
    v_prefetched text[] := '{}';
BEGIN
    -- Of a message's 12 lines, 1 is its seq, 2 its id, 3 its attempts and 11 its headers.
    FOR n IN 0 .. cardinality(v_lines) - 1 BY 12 LOOP
        IF v_lines[n + 3] = '1' AND strpos(v_lines[n + 11], p_attempt ->> 'sender') > 0 THEN
            v_pairs := v_pairs
                || ARRAY[v_lines[n + 2], concat_ws('.', 1, p_op, v_lines[n + 1], v_lines[n + 2])];
            IF n >= 12 * v_idle THEN v_prefetched := v_prefetched || v_lines[n + 2]; END IF;
        END IF;
    END LOOP;
    IF v_pairs = '{}' THEN RETURN NULL; END IF;
    RETURN concord_task_start(jsonb_object(v_pairs),
        p_attempt || jsonb_build_object('prefetched', v_prefetched));
END $$;
