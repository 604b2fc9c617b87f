-- The PostgreSQL functions of the event log.
--
-- This is a readable copy that a test compares with a migrated database. Editing it changes no
-- database; see "PostgreSQL functions" in coordination/migrations/README.md.
--
-- Stores insert events into concord_event_row. The observer gives each a position in the feed
-- (`seq`), and packs most of them into concord_event_batch, in the format that batch_format.py
-- describes. The view concord_batched_event decodes the batches, and the view concord_event unites
-- them with the rows. An event's `object` is the type of its subject, such as 'lock'.


-- --- Reading batches -----------------------------------------------------------------------------


-- Decode the `data` of the event at p_index in a batch's body. p_at_us is the event's time.
-- Called by the view concord_batched_event.
CREATE OR REPLACE FUNCTION concord_batch_data(p_body jsonb, p_index text, p_at_us bigint)
RETURNS jsonb LANGUAGE sql IMMUTABLE COST 20 AS $$
    SELECT coalesce(jsonb_object_agg(key, CASE coding
        WHEN 'number' THEN cell
        WHEN 'time' THEN to_jsonb(cell::numeric + p_at_us)
        ELSE p_body #> ARRAY['values', cell::text] END), '{}')
    FROM jsonb_each_text(p_body -> 'codings') AS k(key, coding),
        LATERAL (SELECT p_body #> ARRAY['data', key, p_index] AS cell) c
    WHERE cell <> 'null'
$$;


-- Return at least the newest p_limit events of the counter shards p_names, in no particular order.
-- Only the batches that hold them are decoded.
-- Called by StoredCounter.history().
CREATE OR REPLACE FUNCTION concord_recent_counter_events(p_names text[], p_limit bigint)
RETURNS SETOF concord_event LANGUAGE plpgsql STABLE
SET jit = off SET plan_cache_mode = force_custom_plan AS $$
BEGIN
    RETURN QUERY SELECT e.* FROM unnest(p_names) AS n(name), LATERAL (
        SELECT id, seq, kind, object, r.name, version, at, node, actor, data
        FROM concord_event_row r WHERE object = 'counter' AND r.name = n.name
        ORDER BY version DESC LIMIT p_limit) e;
    RETURN QUERY SELECT e.* FROM (
        SELECT last_seq FROM concord_event_batch
        WHERE object = 'counter' AND names && p_names ORDER BY last_seq DESC LIMIT p_limit
    ) b, LATERAL (
        SELECT id, seq, kind, object, name, version, at, node, actor, data
        FROM concord_batched_event
        WHERE object = 'counter' AND last_seq = b.last_seq AND name = ANY(p_names)
        ORDER BY seq DESC LIMIT p_limit
    ) e ORDER BY b.last_seq DESC LIMIT p_limit;
END $$;


-- --- Writing through the view concord_event ------------------------------------------------------


-- Apply an INSERT, UPDATE or DELETE on the view to its tables. An updated event moves from its
-- batch to a row.
-- Called by the trigger concord_event_write instead of each row's write, and by the trigger
-- concord_event_written after each UPDATE or DELETE statement.
CREATE OR REPLACE FUNCTION concord_event_write() RETURNS trigger LANGUAGE plpgsql
SET search_path = '' AS $$
DECLARE
    v_ids regclass;
BEGIN
    -- The SET clause undoes this on return. It names no schema, because schemas can be renamed.
    PERFORM set_config('search_path', quote_ident(TG_TABLE_SCHEMA), true);
    IF TG_LEVEL = 'STATEMENT' THEN
        PERFORM concord_event_save_removed();
        RETURN NULL;
    ELSIF TG_OP = 'DELETE' THEN
        RETURN CASE WHEN concord_event_remove(OLD) THEN OLD END;
    ELSIF TG_OP = 'INSERT' THEN
        v_ids := pg_get_serial_sequence('concord_event_row', 'id');
        IF NEW.id IS NULL THEN
            NEW.id := nextval(v_ids);
        ELSIF NEW.id > coalesce(pg_sequence_last_value(v_ids), 0) THEN
            PERFORM setval(v_ids, NEW.id);  -- loaddata cannot find the sequence behind a view
        END IF;
    ELSIF NEW IS NOT DISTINCT FROM OLD THEN
        RETURN NEW;
    ELSIF EXISTS (SELECT FROM concord_event_row WHERE id = OLD.id) THEN
        -- PostgreSQL does not check an UPDATE's condition again for a view, so compare and set.
        UPDATE concord_event_row r
        SET (id, seq, kind, object, name, version, at, node, actor, data) = ROW(NEW.*)
        WHERE r.id = OLD.id AND r.data = OLD.data AND r.seq IS NOT DISTINCT FROM OLD.seq;
        RETURN CASE WHEN FOUND THEN NEW END;
    ELSIF NOT concord_event_remove(OLD) THEN
        RETURN NULL;
    END IF;
    INSERT INTO concord_event_row (id, seq, kind, object, name, version, at, node, actor, data)
    VALUES (NEW.*);
    RETURN NEW;
END $$;


-- Delete an event's row, or list the event for removal from its batch. Returns whether it existed.
-- A batch is updated once for all its listed events, because an update for each would take
-- quadratic time.
-- Called by concord_event_write.
CREATE OR REPLACE FUNCTION concord_event_remove(e concord_event) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    v_listed text := coalesce(current_setting('concord.removed', true), '');
    v_batch text;
BEGIN
    -- The second attempt finds an event that an observer moved to another batch during the first.
    FOR attempt IN 1..2 LOOP
        DELETE FROM concord_event_row WHERE id = e.id;
        IF FOUND THEN RETURN true; END IF;
        SELECT b.object || ' ' || b.last_seq INTO v_batch FROM concord_event_batch b
        WHERE b.object = e.object AND NOT b.removed @> e.seq
            AND (e.seq - b.first_seq) = ANY(b.offsets)
            AND b.last_seq = (SELECT min(last_seq) FROM concord_event_batch
                              WHERE object = e.object AND last_seq >= e.seq)
        FOR UPDATE;
        IF FOUND THEN
            -- The list holds the events of one batch at a time.
            IF NOT starts_with(v_listed, v_batch || ' ') THEN
                PERFORM concord_event_save_removed();
                v_listed := v_batch;
            END IF;
            PERFORM set_config('concord.removed', v_listed || ' ' || e.seq, true);
            RETURN true;
        END IF;
    END LOOP;
    RETURN false;
END $$;


-- Mark the listed events as removed from their batch, and delete the batch if none is left. The
-- list is in the setting concord.removed: the batch's object type and last_seq, then the events'
-- seqs.
-- Called by concord_event_remove when it reaches another batch, and by concord_event_write at the
-- end of the statement.
CREATE OR REPLACE FUNCTION concord_event_save_removed() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_words text[] := string_to_array(current_setting('concord.removed', true), ' ');
BEGIN
    IF cardinality(v_words) > 0 THEN
        UPDATE concord_event_batch SET removed = removed + x.seqs, size = size - x.events
        FROM (SELECT range_agg(int8range(seq, seq + 1)) AS seqs, count(DISTINCT seq) AS events
              FROM unnest(v_words[3:]::bigint[]) AS seq) x
        WHERE object = v_words[1] AND last_seq = v_words[2]::bigint;
        DELETE FROM concord_event_batch
        WHERE object = v_words[1] AND last_seq = v_words[2]::bigint AND size = 0;
        PERFORM set_config('concord.removed', '', true);
    END IF;
END $$;


-- --- Limiting the event table while no observer reads it -----------------------------------------


-- Cap the event table when a writer commits.
-- Called by the trigger concord_event_cap on concord_event_row, for every 251st id. The trigger is
-- deferred, so that a long transaction locks the old rows only while it commits. 251 is prime, so
-- that no periodic workload always gives these ids to transactions that roll back.
CREATE OR REPLACE FUNCTION concord_event_cap_trigger() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    v_path text := current_setting('search_path');
BEGIN
    -- These commands also run deferred triggers, but do not end the transaction. While it was in
    -- doubt, its locks on the dropped rows would stall the observer.
    IF current_query() ~* '(^|;)\s*(PREPARE\s+TRANSACTION|SET\s+CONSTRAINTS)' THEN
        RETURN NULL;
    END IF;
    -- A restore, which has an empty search path, must load every event.
    IF v_path = '' THEN RETURN NULL; END IF;
    PERFORM set_config('search_path', quote_ident(TG_TABLE_SCHEMA), true);
    PERFORM concord_event_cap(NEW.id);
    PERFORM set_config('search_path', v_path, true);
    RETURN NULL;
EXCEPTION WHEN undefined_function OR insufficient_privilege THEN
    -- The caller may have changed its role since it wrote the event.
    RAISE WARNING 'Concord could not delete old events: %', SQLERRM;
    RETURN NULL;
END $$;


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


-- Count dropped events (a "gap" in the log), and merge the earlier counts into the same row. Each
-- writer inserts its own row, so none waits for another. For 'transaction', the count is of
-- transactions that were pruned unaudited.
-- Called by concord_event_cap and transactions/recovery/unobserved_transactions.py.
CREATE OR REPLACE FUNCTION concord_event_gap_add(p_object text, p_events bigint) RETURNS void
LANGUAGE sql AS $$
    WITH earlier AS (
        DELETE FROM concord_event_gap g WHERE g.id = ANY (ARRAY(
            SELECT e.id FROM concord_event_gap e WHERE e.object = p_object FOR UPDATE SKIP LOCKED))
        RETURNING g.events)
    INSERT INTO concord_event_gap (object, events)
    SELECT p_object, p_events + coalesce(sum(events), 0) FROM earlier
$$;
