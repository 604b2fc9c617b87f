-- The PostgreSQL functions with which a worker records the usual course of Django's tasks.
--
-- This is a readable copy that a test compares with a migrated database. Editing it changes no
-- database; see "PostgreSQL functions" in coordination/migrations/README.md.
--
-- If the queue is in the same database, each function runs in the statement of a queue operation.
-- All are idempotent, and none waits for a task's row while it has locked a message. The SET
-- clauses keep a plan that was made for an empty table fast for a full one.


-- Mark those tasks as running that were never started, stopped or retried. Returns their ids, one
-- on each line. The worker starts any other task by itself, also one whose row is locked, and a
-- unique one that a caller may hold.
--
--   p_receipts  {task id: receipt}
--   p_attempt   {worker, is_last, at, timeout_s, prefetched, keyless}. A task may have been enqueued
--               since the time `at`. `prefetched` has the ids of the tasks for which no thread is
--               idle, and `keyless` those of the unique tasks whose keys were just deleted.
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


-- Call concord_task_start for the messages that concord_queue_reserve has returned in p_taken, if
-- this is their first attempt and their headers contain p_attempt's `sender`. That leaves out the
-- tasks of other projects, and encrypted ones, for which the worker may lack the key. The
-- messages after the first `idle_workers` are prefetched.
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


-- Record successes, and undo concord_task_start for tasks that are released without an attempt. The
-- first success counts, even if its worker has lost the lease.
--
--   p_outcomes  {successes: {task id: [value, finished_at]}, releases: {task id: receipt}, prune_at,
--               free_runs: {task id: run}}. A released task has a run if its function was called.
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


-- Convert a call's `run_after` to seconds since the year 1, for the indexes of the task list. An
-- index cannot depend on TIME_ZONE, so a naive time stays local, and is marked by a minus sign.
-- An unreadable time counts as due, because an error here would refuse the task's row.
CREATE OR REPLACE FUNCTION concord_task_due(p_run_after text)
RETURNS bigint LANGUAGE plpgsql IMMUTABLE STRICT AS $$
DECLARE
    v_offset text := replace(ltrim(substr(p_run_after, 20), '.0123456789'), 'Z', '0');
    v_local interval;
BEGIN
    v_local := left(p_run_after, 19)::timestamp - timestamp '0001-01-01';
    IF v_offset = '' THEN RETURN -date_part('epoch', v_local); END IF;
    RETURN date_part('epoch', v_local - v_offset::interval);
EXCEPTION WHEN data_exception THEN
    RETURN 0;
END $$;
