CREATE OR REPLACE FUNCTION concord_task_insert(p_published text, p_row jsonb)
RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    IF p_published = 'ok' THEN
        INSERT INTO concord_task (id, call, status, enqueued_at, forget_at, workers, errors,
            receipt, is_last)
        VALUES (p_row ->> 0, p_row -> 1, 'READY', (p_row ->> 2)::timestamptz,
            (p_row ->> 3)::timestamptz, '[]', '[]', '', false)
        ON CONFLICT DO NOTHING;
    END IF;
    RETURN p_published;
END $$;
