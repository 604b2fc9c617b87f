CREATE OR REPLACE FUNCTION concord_task_finish(p_outcomes jsonb)
RETURNS void LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    v_successes jsonb := p_outcomes -> 'successes';
    v_releases jsonb := p_outcomes -> 'releases';
    v_runs jsonb := p_outcomes -> 'free_runs';
    v_prune_at timestamptz := p_outcomes ->> 'prune_at';
BEGIN
    IF v_successes <> '{}' THEN
        UPDATE concord_task t SET status = 'SUCCESSFUL', is_cancelled = false,
            value = nullif(v_successes -> t.id -> 0, 'null'),
            finished_at = (v_successes -> t.id ->> 1)::timestamptz, forget_at = v_prune_at
        WHERE t.id = ANY (ARRAY(SELECT jsonb_object_keys(v_successes)))
            AND t.status <> 'SUCCESSFUL';
    END IF;
    IF v_releases <> '{}' THEN
        UPDATE concord_task t SET status = 'READY', receipt = '', is_last = false, workers = '[]',
            started_at = NULL, last_attempted_at = NULL, heard_until = NULL,
            -- As in core/free_runs.py: number the run, and drop the 20th from the end.
            call = CASE WHEN v_runs ? t.id THEN jsonb_set(t.call, '{free_runs}',
                (coalesce(t.call -> 'free_runs', '[]') - (-20))
                || jsonb_set(v_runs -> t.id, '{number}',
                    to_jsonb(coalesce((t.call #>> '{free_runs,-1,number}')::bigint, 0) + 1)))
                ELSE t.call END
        WHERE t.id = ANY (ARRAY(SELECT jsonb_object_keys(v_releases))) AND t.status = 'RUNNING'
            AND t.receipt = v_releases ->> t.id AND jsonb_array_length(t.workers) = 1;
    END IF;
END $$;
