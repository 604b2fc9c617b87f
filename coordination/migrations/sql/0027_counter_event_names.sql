-- concord_counter_write: update a locked counter row and record its event.
--
-- The event's name is "store name [shard]". A name with a space goes in braces, as in `quote_name`
-- (kernel/names.py), so that the counter "a 1" and shard 1 of the counter "a" stay apart.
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
    -- An event with this version exists only if the row was deleted outside Concord.
    INSERT INTO concord_event (kind, object, name, version, at, node, actor, data)
    VALUES (p_kind, 'counter',
        concat_ws(' ', split_part(p_node, ' ', 1),
            CASE WHEN strpos(c.name, ' ') > 0 THEN '{' || c.name || '}' ELSE c.name END,
            nullif(c.shard, 0)),
        c.version, clock_timestamp(), split_part(p_node, ' ', 2), coalesce(p_note->>'actor', ''),
        p_note || jsonb_build_object(
            'id', p_call, 'before', before, 'after', c.value, 'shard', c.shard))
    ON CONFLICT (object, name, version) DO NOTHING;
END $$;
