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
                        AND f.stop_request IS NULL
                        AND (NOT f.call ? 'unique' OR p_attempt -> 'keyless' ? f.id)
                    OR f.status = 'RUNNING' AND f.receipt = p_receipts ->> f.id)
            FOR UPDATE SKIP LOCKED))
        RETURNING t.id)
    SELECT string_agg(s.id, E'\n') INTO v_started FROM started s;
    RETURN v_started;
END $$;
