-- The PostgreSQL functions of the Celery outbox.
--
-- This is a readable copy that a test compares with a migrated database. Editing it changes no
-- database; see "PostgreSQL functions" in coordination/migrations/README.md.


-- Insert a message's row. Returns whether it is new, or NULL in a read-only transaction, which an
-- INSERT would abort. Called by NewMessages.save().
CREATE OR REPLACE FUNCTION concord_celery_save_row(
    p_id text, p_node text, p_task_id text, p_task text, p_retries int, p_queue text,
    p_priority int, p_broker text, p_payload bytea, p_eta_us bigint, p_expires_us bigint,
    p_lease_us bigint
) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    v_now_us bigint := extract(epoch FROM statement_timestamp()) * 1000000;
BEGIN
    IF current_setting('transaction_read_only')::boolean THEN RETURN NULL; END IF;
    INSERT INTO concord_celery_message (id, node, task_id, task, retries, queue, priority, broker,
        state, payload, created_us, eta_us, expires_us, due_us)
    VALUES (p_id, p_node, p_task_id, p_task, p_retries, p_queue, p_priority, p_broker,
        'saved', p_payload, v_now_us, p_eta_us, p_expires_us, v_now_us + p_lease_us)
    ON CONFLICT DO NOTHING;
    RETURN FOUND;
END $$;
