-- Set concord_event_cap_position, and no other sequence. It runs as its owner, because setval needs
-- the UPDATE privilege, which roles usually lack. The caller's search path selects the schema.
-- Called by concord_event_cap.
CREATE OR REPLACE FUNCTION concord_event_cap_advance(p_sequence regclass, p_id bigint)
RETURNS bigint LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT setval(p_sequence, p_id) FROM pg_class
    WHERE oid = p_sequence AND relname = 'concord_event_cap_position'
$$;


-- Drop up to 4,000 unobserved events that are 250,000 or more ids behind p_newest. Never waits for
-- a lock and never raises. The sequence concord_event_cap_position holds the last id examined,
-- because setval takes no row lock.
-- Called by concord_event_cap_trigger and concord_counter_clean_up.
--
-- Three kinds of events stay. Those of transactions are pruned with their transactions. Those of
-- operators (caches have no others) are needed by the audit log. Each counter's last event lets the
-- observer repair the counter's record.
CREATE OR REPLACE FUNCTION concord_event_cap(p_newest bigint) RETURNS void LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    v_step CONSTANT int := 4000;
    v_until bigint := p_newest - 250000;
    v_after bigint;
    v_ids bigint[];
    v_dropped record;
BEGIN
    -- Under SERIALIZABLE, even reading these rows could abort this or another transaction.
    IF coalesce(v_until, 0) <= 0 OR current_setting('transaction_isolation') = 'serializable' THEN
        RETURN;
    END IF;
    LOCK TABLE concord_event_row, concord_event_gap IN ROW EXCLUSIVE MODE NOWAIT;
    SELECT last_value INTO v_after FROM concord_event_cap_position;
    v_ids := ARRAY(SELECT e.id FROM concord_event_row e
        WHERE e.seq IS NULL AND e.id > v_after AND e.id <= v_until ORDER BY e.id LIMIT v_step);
    FOR v_dropped IN WITH dropped AS (
        DELETE FROM concord_event_row e WHERE e.id = ANY (ARRAY(
            SELECT o.id FROM concord_event_row o
            WHERE o.id = ANY (v_ids) AND o.seq IS NULL AND o.actor = ''
                AND o.object IN ('lock', 'counter', 'queue', 'optimistic')
                AND (o.object <> 'counter' OR o.version < (
                    SELECT max(l.version) FROM concord_event_row l
                    WHERE l.object = 'counter' AND l.name = o.name))
            FOR UPDATE SKIP LOCKED))
        RETURNING e.object)
        SELECT d.object, count(*) AS events FROM dropped d GROUP BY d.object
    LOOP
        PERFORM concord_event_gap_add(v_dropped.object, v_dropped.events);
    END LOOP;
    -- Start again now and then, for the rows that were locked or uncommitted when they were passed.
    PERFORM concord_event_cap_advance('concord_event_cap_position', CASE
        WHEN cardinality(v_ids) = v_step THEN v_ids[v_step]
        WHEN p_newest % 65536 < 251 THEN 0
        ELSE v_until END);
EXCEPTION
    WHEN serialization_failure OR lock_not_available THEN
        NULL;  -- A later call drops these events.
    WHEN OTHERS THEN
        RAISE WARNING 'Concord could not delete old events: %', SQLERRM;
END $$;
