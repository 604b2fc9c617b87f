-- Caps concord_event_row from the writers' side, so that it does not grow without an observer.

-- The id up to which concord_event_cap has looked. It is a sequence because setval takes no lock.
CREATE SEQUENCE IF NOT EXISTS concord_event_cap_position MINVALUE 0;


-- concord_event_gap_add: count dropped events, and merge the earlier counts into the same row. No
-- writer waits for a shared row, because each one inserts its own. For 'transaction', the count is
-- of transactions that were pruned unaudited.
CREATE OR REPLACE FUNCTION concord_event_gap_add(p_object text, p_events bigint) RETURNS void
LANGUAGE sql AS $$
    WITH earlier AS (
        DELETE FROM concord_event_gap g WHERE g.id = ANY (ARRAY(
            SELECT e.id FROM concord_event_gap e WHERE e.object = p_object FOR UPDATE SKIP LOCKED))
        RETURNING g.events)
    INSERT INTO concord_event_gap (object, events)
    SELECT p_object, p_events + coalesce(sum(events), 0) FROM earlier
$$;


-- concord_event_cap: drop up to 4,000 unread events that are 250,000 or more ids behind p_newest.
-- Never waits for a lock and never raises.
--
-- The events of transactions are pruned with their rows, and those of operators (caches have no
-- others) are needed by the audit log. Both stay, and so does each counter's last event, from which
-- an observer repairs the counter's record.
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
    PERFORM setval('concord_event_cap_position', CASE
        WHEN cardinality(v_ids) = v_step THEN v_ids[v_step]
        WHEN p_newest % 65536 < 251 THEN 0
        ELSE v_until END);
EXCEPTION
    WHEN serialization_failure OR lock_not_available THEN
        NULL;  -- A later call drops these events.
    WHEN OTHERS THEN
        RAISE WARNING 'Concord could not delete old events: %', SQLERRM;
END $$;


CREATE OR REPLACE FUNCTION concord_event_cap_trigger() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    -- These commands also run deferred triggers, but do not end the transaction. While it was in
    -- doubt, its locks on the dropped rows would stall the observer.
    IF current_query() ~* '(^|;)\s*(PREPARE\s+TRANSACTION|SET\s+CONSTRAINTS)' THEN
        RETURN NULL;
    END IF;
    PERFORM concord_event_cap(NEW.id);
    RETURN NULL;
EXCEPTION WHEN undefined_function OR insufficient_privilege THEN
    -- The caller may have changed its search path or role since it wrote the event.
    RAISE WARNING 'Concord could not delete old events: %', SQLERRM;
    RETURN NULL;
END $$;

-- Deferred, so that a caller's long transaction locks the old rows only while it commits. 251 is
-- prime, so that no periodic workload always gives these ids to transactions that roll back.
DROP TRIGGER IF EXISTS concord_event_cap ON concord_event_row;
CREATE CONSTRAINT TRIGGER concord_event_cap AFTER INSERT ON concord_event_row
DEFERRABLE INITIALLY DEFERRED FOR EACH ROW WHEN (NEW.id % 251 = 0)
EXECUTE FUNCTION concord_event_cap_trigger();
