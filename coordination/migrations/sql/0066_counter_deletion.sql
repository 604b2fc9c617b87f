-- Lets counters be deleted. counters/stores/postgresql/functions.sql describes these functions.

CREATE OR REPLACE FUNCTION concord_counter_change(
    p_node text, p_name text, p_shards integer, p_limits bigint[], p_wait_ms bigint,
    p_shard integer, p_verb text, p_kind text, p_number bigint, p_expected bigint,
    p_call text, p_said text, p_kept_ms bigint, p_note jsonb DEFAULT '{}',
    OUT ending text, OUT value bigint, OUT version bigint, OUT said text
) LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    c concord_counter;
    other concord_counter;
    wanted bigint := p_number;
    former text := current_setting('lock_timeout');
    is_sharded boolean;
    has_holds boolean;
    lacks_initial boolean;
    is_deleted boolean;
    is_repeat boolean := false;
    ignored text;  -- An assignment is cheaper than PERFORM, which runs a query.
BEGIN
    -- Without this limit, the change could be applied after the caller has timed out.
    ignored := set_config('lock_timeout', p_wait_ms::text, true);
    IF p_shards > 1 AND p_verb = 'add' THEN
        c := concord_counter_open_free(p_name, p_shard, p_limits[1]);
    ELSE
        IF p_shards > 1 THEN
            PERFORM pg_advisory_xact_lock(concord_counter_lock_key(p_name, NULL));
        END IF;
        c := concord_counter_open(p_name, 0, p_limits[1]);
    END IF;
    ending := NULL;
    SELECT a.ending, a.value, a.version, a.said INTO ending, value, version, said
        FROM concord_counter_answer a
        WHERE a.name = p_name AND a.call = p_call AND a.until_us > concord_now_us();
    IF ending IS NULL THEN
        SELECT p_shards = 1 AND EXISTS (
                SELECT FROM concord_counter r WHERE r.name = p_name AND r.shard > 0),
            EXISTS (SELECT FROM concord_counter_hold h WHERE h.name = p_name),
            -- Most counters have no tombstone, and save the function call.
            EXISTS (SELECT FROM concord_counter_tombstone t WHERE t.name = p_name)
                AND concord_counter_is_deleted(p_name)
        INTO is_sharded, has_holds, is_deleted;
        value := c.value;
        IF is_deleted THEN
            value := p_limits[1];
        ELSIF p_shards > 1 THEN
            SELECT sum(r.value), min(r.shard) > 0 INTO value, lacks_initial
                FROM concord_counter r WHERE r.name = p_name;
            IF lacks_initial THEN
                value := value + p_limits[1];
                PERFORM concord_counter_create_shard(p_name, 0, p_limits[1]);
            END IF;
        END IF;
        IF p_verb = 'add' THEN wanted := value + p_number; END IF;
        version := c.version;
        said := p_said;
        IF is_sharded THEN ending := 'sharded';
        ELSIF p_expected <> value THEN ending := 'mismatch';
        ELSIF wanted NOT BETWEEN p_limits[2] AND p_limits[3] THEN ending := 'exceeded';
        ELSIF has_holds AND NOT concord_counter_fits(
            p_name, p_limits, wanted, CASE WHEN p_verb = 'add' THEN p_number END)
        THEN ending := 'exceeded';
        ELSE
            ending := 'done';
            value := wanted;
            version := c.version + 1;
        END IF;
        -- A concurrent call with this op id may hold another shard. The INSERT waits for that call,
        -- and only the call that saves its result applies the change.
        IF p_kept_ms > 0 AND ending <> 'sharded' THEN
            INSERT INTO concord_counter_answer AS a
                (name, call, ending, value, version, said, until_us)
            VALUES (p_name, p_call, ending, value, version, said,
                concord_now_us() + p_kept_ms * 1000)
            ON CONFLICT (name, call) DO UPDATE SET (ending, value, version, said, until_us) =
                (excluded.ending, excluded.value, excluded.version, excluded.said,
                    excluded.until_us)
                WHERE a.until_us <= concord_now_us();
            is_repeat := NOT FOUND;
        END IF;
        IF is_repeat THEN
            SELECT a.ending, a.value, a.version, a.said INTO ending, value, version, said
                FROM concord_counter_answer a WHERE a.name = p_name AND a.call = p_call;
        ELSIF ending = 'done' THEN
            -- Setting a sharded counter puts the whole value in shard 0.
            IF p_shards > 1 AND p_verb <> 'add' THEN
                FOR other IN SELECT * FROM concord_counter r
                    WHERE r.name = p_name AND r.shard > 0 ORDER BY r.shard FOR NO KEY UPDATE
                LOOP
                    PERFORM concord_counter_write(other, p_node, p_kind, p_call, 0, p_note);
                END LOOP;
            END IF;
            IF is_deleted AND p_verb = 'add' THEN
                p_number := p_number + concord_counter_restart(p_name, p_limits[1]);
            END IF;
            c := concord_counter_write(c, p_node, p_kind, p_call,
                CASE WHEN p_verb = 'add' THEN c.value + p_number ELSE p_number END, p_note);
        END IF;
    END IF;
    -- The caller's transaction may continue, so restore its timeout.
    ignored := set_config('lock_timeout', former, true);
END $$;

CREATE OR REPLACE FUNCTION concord_counter_create_hold(
    p_name text, p_shards integer, p_limits bigint[], p_wait_ms bigint, p_branch text,
    p_amount bigint, OUT ending text, OUT value bigint, OUT version bigint
) LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off
-- This clause makes PostgreSQL restore the caller's lock_timeout when the function returns.
SET lock_timeout = 0 AS $$
DECLARE
    c concord_counter;
    last_shard integer;
BEGIN
    PERFORM set_config('lock_timeout', p_wait_ms::text, true);
    IF p_shards > 1 THEN c := concord_counter_open_free(p_name, 0, p_limits[1]);
    ELSE c := concord_counter_open(p_name, 0, p_limits[1]);
    END IF;
    SELECT sum(r.value), max(r.version), max(r.shard) INTO value, version, last_shard
        FROM concord_counter r WHERE r.name = p_name;
    IF concord_counter_is_deleted(p_name) THEN value := p_limits[1]; END IF;
    IF EXISTS (SELECT FROM concord_counter_hold h WHERE h.name = p_name AND h.branch = p_branch)
    THEN ending := 'done';
    ELSIF p_shards = 1 AND last_shard > 0 THEN ending := 'sharded';
    ELSIF NOT concord_counter_fits(p_name, p_limits, value + p_amount, p_amount)
    THEN ending := 'exceeded';
    ELSE
        ending := 'done';
        INSERT INTO concord_counter_hold (name, branch, amount, at_us)
            VALUES (p_name, p_branch, p_amount, concord_now_us());
        -- A writer whose snapshot is too old to show the hold now gets a serialization failure.
        UPDATE concord_counter r SET value = r.value WHERE r.name = p_name AND r.shard = c.shard;
    END IF;
END $$;

CREATE OR REPLACE FUNCTION concord_counter_apply_hold(
    p_node text, p_name text, p_initial bigint, p_wait_ms bigint, p_branch text, p_kind text,
    p_note jsonb
) RETURNS integer LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET lock_timeout = 0 AS $$
DECLARE
    c concord_counter;
    reserved bigint;
BEGIN
    PERFORM set_config('lock_timeout', p_wait_ms::text, true);
    DELETE FROM concord_counter_hold h WHERE h.name = p_name AND h.branch = p_branch
        RETURNING h.amount INTO reserved;
    IF NOT FOUND THEN RETURN 0; END IF;
    IF p_note ? 'shards' THEN c := concord_counter_open_free(p_name, 0, p_initial);
    ELSE c := concord_counter_open(p_name, 0, p_initial);
    END IF;
    IF concord_counter_is_deleted(p_name) THEN
        reserved := reserved + concord_counter_restart(p_name, p_initial);
    END IF;
    PERFORM concord_counter_write(c, p_node, p_kind, p_branch, c.value + reserved, p_note);
    RETURN 1;
END $$;

CREATE OR REPLACE FUNCTION concord_counter_delete(
    p_node text, p_name text, p_shards integer, p_limits bigint[], p_wait_ms bigint, p_kind text,
    p_expected bigint, p_call text, p_said text, p_kept_ms bigint, p_held_kept_ms bigint,
    p_note jsonb, OUT ending text, OUT value bigint, OUT version bigint, OUT said text
) LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET lock_timeout = 0 AS $$
DECLARE
    c concord_counter;
    shards concord_counter[];
    first_result concord_counter_answer;
BEGIN
    PERFORM set_config('lock_timeout', p_wait_ms::text, true);
    shards := concord_counter_open_all(p_name, p_shards, p_limits[1]);
    SELECT coalesce(sum(s.value), 0), coalesce(sum(s.version), 0) INTO value, version
        FROM unnest(shards) s;
    said := p_said;
    SELECT * INTO first_result FROM concord_counter_answer a
        WHERE a.name = p_name AND a.call = p_call AND a.until_us > concord_now_us();
    IF FOUND THEN
        p_kept_ms := 0;
    ELSIF shards IS NULL OR EXISTS (SELECT FROM concord_counter_hold h WHERE h.name = p_name) THEN
        ending := 'held';
        p_kept_ms := p_held_kept_ms;
    ELSIF version = 0 OR p_expected <> value OR concord_counter_is_deleted(p_name) THEN
        ending := 'mismatch';
    ELSE
        ending := 'done';
        value := p_limits[1];
        version := version + cardinality(shards);
        -- The observer sums the shards only if the events say that there are several.
        IF cardinality(shards) > 1 THEN
            p_note := jsonb_build_object('shards', least(cardinality(shards), 64)) || p_note;
        END IF;
        FOREACH c IN ARRAY shards LOOP
            PERFORM concord_counter_write(
                c, p_node, p_kind, p_call, CASE WHEN c.shard = 0 THEN value ELSE 0 END, p_note);
        END LOOP;
    END IF;
    -- Locking a counter that does not exist has created a row, which must not stay either.
    IF ending = 'done' OR (version = 0 AND shards IS NOT NULL) THEN
        INSERT INTO concord_counter_tombstone (name, value, version, at_us)
        VALUES (p_name, value, version, concord_now_us())
        ON CONFLICT (name) DO UPDATE SET (value, version, at_us) =
            (excluded.value, excluded.version, excluded.at_us);
    END IF;
    IF p_kept_ms > 0 THEN
        INSERT INTO concord_counter_answer (name, call, ending, value, version, said, until_us)
        VALUES (p_name, p_call, ending, value, version, said, concord_now_us() + p_kept_ms * 1000)
        ON CONFLICT (name, call) DO UPDATE SET (ending, value, version, said, until_us) =
            (excluded.ending, excluded.value, excluded.version, excluded.said, excluded.until_us);
    END IF;
    IF first_result IS NOT NULL THEN
        SELECT first_result.ending, first_result.value, first_result.version, first_result.said
            INTO ending, value, version, said;
    END IF;
END $$;

CREATE OR REPLACE FUNCTION concord_counter_open_all(p_name text, p_shards integer, p_initial bigint)
RETURNS concord_counter[] LANGUAGE plpgsql AS $$
BEGIN
    IF p_shards > 1 OR EXISTS (SELECT FROM concord_counter r WHERE r.name = p_name AND r.shard > 0)
    THEN
        PERFORM pg_advisory_xact_lock(concord_counter_lock_key(p_name, NULL));
    END IF;
    PERFORM concord_counter_open(p_name, 0, p_initial);
    RETURN ARRAY(
        SELECT r FROM concord_counter r WHERE r.name = p_name ORDER BY r.shard FOR NO KEY UPDATE);
EXCEPTION WHEN lock_not_available THEN
    PERFORM FROM pg_locks l JOIN pg_database d ON d.oid = l.database
        WHERE d.datname = current_database() AND l.relation = to_regclass('concord_counter')
            AND l.mode = 'RowExclusiveLock' AND l.pid IS NULL;
    IF FOUND THEN RETURN NULL; END IF;
    RAISE;
END $$;

CREATE OR REPLACE FUNCTION concord_counter_is_deleted(p_name text) RETURNS boolean
LANGUAGE plpgsql STABLE SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
BEGIN
    RETURN EXISTS (SELECT FROM concord_counter_tombstone t WHERE t.name = p_name
        AND t.version = (SELECT sum(r.version) FROM concord_counter r WHERE r.name = p_name));
END $$;

CREATE OR REPLACE FUNCTION concord_counter_restart(p_name text, p_initial bigint) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    amount bigint;
BEGIN
    DELETE FROM concord_counter_tombstone t WHERE t.name = p_name AND t.value <> p_initial
        RETURNING p_initial - t.value INTO amount;
    RETURN coalesce(amount, 0);
END $$;

CREATE OR REPLACE FUNCTION concord_counter_remove(p_alias text, p_name text, p_version bigint)
RETURNS boolean LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    locked bigint;
    stored bigint;
    stored_version bigint;
    event_names text[];
BEGIN
    PERFORM FROM concord_counter_tombstone t WHERE t.name = p_name FOR UPDATE SKIP LOCKED;
    IF NOT FOUND THEN RETURN false; END IF;
    IF NOT concord_counter_is_deleted(p_name) THEN
        DELETE FROM concord_counter_tombstone t WHERE t.name = p_name;
        RETURN false;
    END IF;
    IF NOT pg_try_advisory_xact_lock(concord_counter_lock_key(p_name, NULL)) THEN
        RETURN false;
    END IF;
    PERFORM FROM concord_counter r WHERE r.name = p_name FOR UPDATE SKIP LOCKED;
    GET DIAGNOSTICS locked = ROW_COUNT;
    SELECT count(*), sum(r.version) INTO stored, stored_version
        FROM concord_counter r WHERE r.name = p_name;
    IF locked < stored OR stored_version <> p_version OR NOT concord_counter_is_deleted(p_name) THEN
        RETURN false;
    END IF;
    -- A later counter of this name starts at version 1, and its events must not collide with these.
    event_names := concord_counter_event_names(p_alias, p_name);
    DELETE FROM concord_event_row e
        WHERE e.object = 'counter' AND e.name = ANY (event_names) AND p_version > 0;
    DELETE FROM concord_counter_answer a WHERE a.ctid = ANY (ARRAY(
        SELECT b.ctid FROM concord_counter_answer b
        WHERE b.name = p_name AND b.until_us <= concord_now_us() FOR UPDATE SKIP LOCKED));
    DELETE FROM concord_counter r WHERE r.name = p_name;
    DELETE FROM concord_counter_tombstone t WHERE t.name = p_name;
    RETURN true;
END $$;

CREATE OR REPLACE FUNCTION concord_counter_remove_unobserved(
    p_alias text, p_age_ms bigint, p_limit integer
) RETURNS void LANGUAGE plpgsql SET enable_seqscan = off SET jit = off AS $$
DECLARE
    t concord_counter_tombstone;
    event_names text[];
    expired_us bigint := concord_now_us() - p_age_ms * 1000;
BEGIN
    FOR t IN SELECT * FROM concord_counter_tombstone WHERE at_us <= expired_us ORDER BY at_us LOOP
        event_names := concord_counter_event_names(p_alias, t.name);
        CONTINUE WHEN EXISTS (SELECT FROM concord_event_row e
                WHERE e.object = 'counter' AND e.name = ANY (event_names) AND e.seq IS NOT NULL)
            OR EXISTS (SELECT FROM concord_event_batch b WHERE b.names && event_names);
        PERFORM concord_counter_remove(p_alias, t.name, t.version);
        p_limit := p_limit - 1;
        EXIT WHEN p_limit = 0;
    END LOOP;
END $$;

CREATE OR REPLACE FUNCTION concord_counter_event_names(p_alias text, p_name text) RETURNS text[]
LANGUAGE sql STABLE AS $$
    SELECT array_agg(concat_ws(' ', p_alias,
        CASE WHEN strpos(r.name, ' ') > 0 THEN '{' || r.name || '}' ELSE r.name END,
        nullif(r.shard, 0)))
    FROM concord_counter r WHERE r.name = p_name
$$;
