CREATE OR REPLACE FUNCTION concord_celery_save(
    p_id text, p_node text, p_task_id text, p_task text, p_retries int, p_queue text,
    p_priority int, p_payload bytea, p_eta_us bigint, p_expires_us bigint, p_lease_us bigint
) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    v_now_us bigint := extract(epoch FROM statement_timestamp()) * 1000000;
BEGIN
    IF current_setting('transaction_read_only')::boolean THEN RETURN NULL; END IF;
    INSERT INTO concord_celery_message (id, node, task_id, task, retries, queue, priority, state,
        payload, created_us, eta_us, expires_us, due_us)
    VALUES (p_id, p_node, p_task_id, p_task, p_retries, p_queue, p_priority, 'saved',
        p_payload, v_now_us, p_eta_us, p_expires_us, v_now_us + p_lease_us)
    ON CONFLICT DO NOTHING;
    RETURN FOUND;
END $$;

CREATE OR REPLACE FUNCTION concord_inbox_claim(
    p_key uuid, p_lock bigint, p_published_us bigint, p_replaces_us bigint, p_days int
) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    -- The lock spares a second attempt from waiting for the first, and identifies its session.
    IF NOT pg_try_advisory_xact_lock(p_lock) THEN RETURN 'busy'; END IF;
    INSERT INTO concord_inbox AS i (key, published_us, forget_at)
    VALUES (p_key, p_published_us, now() + make_interval(days => p_days))
    ON CONFLICT (key) DO UPDATE
        SET published_us = excluded.published_us, forget_at = excluded.forget_at, result = NULL
        WHERE i.forget_at < now() OR i.published_us <= p_replaces_us;
    RETURN CASE WHEN FOUND THEN 'new' ELSE 'done' END;
END $$;
