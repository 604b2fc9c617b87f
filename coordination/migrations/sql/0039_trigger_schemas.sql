-- Makes the triggers find Concord's tables in the schema of the table that fired them, whatever the
-- session's search path is. The other trigger functions name no table or function.
--
-- A database has only the functions that its routers allow.

DO $migration$
BEGIN

IF to_regproc('concord_queue_track_depth') IS NOT NULL THEN
CREATE OR REPLACE FUNCTION concord_queue_track_depth() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    v_path text;
BEGIN
    -- A restore has an empty search path. A SET clause would slow down every other statement.
    IF NOT pg_table_is_visible(TG_RELID) THEN
        v_path := current_setting('search_path');
        PERFORM set_config('search_path', quote_ident(TG_TABLE_SCHEMA), true);
    END IF;
    CASE TG_OP
    WHEN 'INSERT' THEN
        INSERT INTO concord_queue_depth
        SELECT queue_id, sum((stage = 0)::int), sum((stage = 1)::int),
            sum((stage IN (2, 3))::int), sum((stage = 4)::int)
        FROM new_rows GROUP BY queue_id;
    WHEN 'DELETE' THEN
        INSERT INTO concord_queue_depth
        SELECT queue_id, -sum((stage = 0)::int), -sum((stage = 1)::int),
            -sum((stage IN (2, 3))::int), -sum((stage = 4)::int)
        FROM old_rows GROUP BY queue_id;
    WHEN 'UPDATE' THEN
        INSERT INTO concord_queue_depth
        SELECT * FROM (
            SELECT queue_id, sum(n * (stage = 0)::int) AS ready,
                sum(n * (stage = 1)::int) AS delayed,
                sum(n * (stage IN (2, 3))::int) AS grouped, sum(n * (stage = 4)::int) AS in_flight
            FROM (SELECT queue_id, stage, 1 AS n FROM new_rows
                UNION ALL SELECT queue_id, stage, -1 FROM old_rows) r
            GROUP BY queue_id) c
        WHERE (ready, delayed, grouped, in_flight) <> (0, 0, 0, 0);
    WHEN 'TRUNCATE' THEN
        -- The lock waits for a merge, whose new row the DELETE would miss.
        LOCK TABLE concord_queue_depth IN EXCLUSIVE MODE;
        DELETE FROM concord_queue_depth;
    END CASE;
    IF v_path IS NOT NULL THEN PERFORM set_config('search_path', v_path, true); END IF;
    RETURN NULL;
END $$;
END IF;

IF to_regproc('concord_event_write') IS NOT NULL THEN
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
END IF;

IF to_regproc('concord_event_cap_trigger') IS NOT NULL THEN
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
END IF;

END $migration$;
