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
