CREATE OR REPLACE FUNCTION concord_counter_emit(
    INOUT c concord_counter, p_before bigint, p_node text, p_kind text, p_call text, p_note jsonb
) LANGUAGE plpgsql AS $$
BEGIN
    -- An event with this version exists only if the row was deleted outside Concord.
    INSERT INTO concord_event_row (kind, object, name, version, at, node, actor, data)
    VALUES (p_kind, 'counter',
        concat_ws(' ', split_part(p_node, ' ', 1),
            CASE WHEN strpos(c.name, ' ') > 0 THEN '{' || c.name || '}' ELSE c.name END,
            nullif(c.shard, 0)),
        c.version, clock_timestamp(), split_part(p_node, ' ', 2), coalesce(p_note->>'actor', ''),
        p_note || jsonb_build_object(
            'id', p_call, 'before', p_before, 'after', c.value, 'shard', c.shard))
    ON CONFLICT (object, name, version) DO NOTHING;
END $$;

CREATE OR REPLACE FUNCTION concord_counter_write(
    INOUT c concord_counter, p_node text, p_kind text, p_call text, p_value bigint, p_note jsonb
) LANGUAGE plpgsql AS $$
DECLARE
    before bigint := c.value;
BEGIN
    c.value := p_value;
    c.version := c.version + 1;
    UPDATE concord_counter r SET value = c.value, version = c.version
        WHERE r.name = c.name AND r.shard = c.shard;
    c := concord_counter_emit(c, before, p_node, p_kind, p_call, p_note);
END $$;

CREATE OR REPLACE FUNCTION concord_counter_add(
    p_node text, p_name text, p_limits bigint[], p_wait_ms bigint, p_kind text, p_number bigint,
    p_call text, p_said text, p_kept_ms bigint, p_note jsonb,
    OUT ending text, OUT value bigint, OUT version bigint, OUT said text
) LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off
SET plan_cache_mode = force_generic_plan
-- This clause makes PostgreSQL restore the caller's lock_timeout when the function returns.
SET lock_timeout = 0 AS $$
DECLARE
    c concord_counter;
    is_usual boolean;
    ignored text;
BEGIN
    ignored := set_config('lock_timeout', p_wait_ms::text, true);
    -- Updating at once is cheaper than locking first, and rarely has to be undone.
    UPDATE concord_counter r SET value = r.value + p_number, version = r.version + 1
    WHERE r.name = p_name AND r.shard = 0 AND r.value + p_number BETWEEN p_limits[2] AND p_limits[3]
    RETURNING * INTO c;
    IF FOUND THEN
        is_usual := NOT (
            EXISTS (SELECT FROM concord_counter r WHERE r.name = p_name AND r.shard > 0)
            OR EXISTS (SELECT FROM concord_counter_hold h WHERE h.name = p_name)
            OR EXISTS (SELECT FROM concord_counter_tombstone t WHERE t.name = p_name));
        IF is_usual AND p_kept_ms > 0 THEN
            INSERT INTO concord_counter_answer (name, call, ending, value, version, said, until_us)
            VALUES (p_name, p_call, 'done', c.value, c.version, p_said,
                concord_now_us() + p_kept_ms * 1000)
            ON CONFLICT DO NOTHING;
            is_usual := FOUND;
        END IF;
        IF is_usual THEN
            c := concord_counter_emit(c, c.value - p_number, p_node, p_kind, p_call, p_note);
            ending := 'done';
            value := c.value;
            version := c.version;
            said := p_said;
            RETURN;
        END IF;
        UPDATE concord_counter r SET value = r.value - p_number, version = r.version - 1
        WHERE r.name = p_name AND r.shard = 0;
    END IF;
    SELECT r.ending, r.value, r.version, r.said INTO ending, value, version, said
    FROM concord_counter_change(
        p_node => p_node, p_name => p_name, p_shards => 1, p_limits => p_limits,
        p_wait_ms => p_wait_ms, p_shard => 0, p_verb => 'add', p_kind => p_kind,
        p_number => p_number, p_expected => NULL, p_call => p_call, p_said => p_said,
        p_kept_ms => p_kept_ms, p_note => p_note) r;
END $$;
