CREATE OR REPLACE FUNCTION concord_counter_limit(p_saved bigint, p_limit bigint, p_use bigint)
RETURNS bigint LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN p_use = 2 THEN coalesce(p_saved, p_limit) ELSE p_limit END
$$;

CREATE OR REPLACE FUNCTION concord_counter_limits(c concord_counter, p_limits bigint[])
RETURNS bigint[] LANGUAGE sql IMMUTABLE AS $$
    SELECT ARRAY[p_limits[1], concord_counter_limit(c.minimum, p_limits[2], p_limits[4]),
        concord_counter_limit(c.maximum, p_limits[3], p_limits[5])]
$$;

CREATE OR REPLACE FUNCTION concord_counter_limits_note(p_limits bigint[])
RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT jsonb_strip_nulls(jsonb_build_object(
        'minimum', nullif(p_limits[2], -9007199254740991),
        'maximum', nullif(p_limits[3], 9007199254740991)))
$$;

CREATE OR REPLACE FUNCTION concord_counter_bound_to_save(
    p_saved bigint, p_bound bigint, p_use bigint, p_is_applied boolean
) RETURNS bigint LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN p_use = 1 AND p_is_applied THEN p_bound
        WHEN p_use > 0 THEN coalesce(p_saved, p_bound)
        ELSE p_saved END
$$;

CREATE OR REPLACE FUNCTION concord_counter_save_bounds(
    INOUT c concord_counter, p_limits bigint[], p_is_applied boolean
) LANGUAGE plpgsql AS $$
DECLARE
    low bigint := concord_counter_bound_to_save(
        c.minimum, nullif(p_limits[2], -9007199254740991), p_limits[4], p_is_applied);
    high bigint := concord_counter_bound_to_save(
        c.maximum, nullif(p_limits[3], 9007199254740991), p_limits[5], p_is_applied);
BEGIN
    IF low IS DISTINCT FROM c.minimum OR high IS DISTINCT FROM c.maximum THEN
        UPDATE concord_counter r SET minimum = low, maximum = high
            WHERE r.name = c.name AND r.shard = c.shard;
        c.minimum := low;
        c.maximum := high;
    END IF;
END $$;

CREATE OR REPLACE FUNCTION concord_counter_bounds(p_name text) RETURNS text LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
BEGIN
    RETURN (SELECT json_build_array(r.minimum, r.maximum)::text FROM concord_counter r
        WHERE r.name = p_name AND r.shard = 0);
END $$;

CREATE OR REPLACE FUNCTION concord_counter_fits(
    p_name text, p_limits bigint[], p_value bigint, p_added bigint
) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN (SELECT (coalesce(p_added >= 0, false)
                OR p_value + coalesce(sum(least(h.amount, 0)), 0) >= p_limits[2])
            AND (coalesce(p_added <= 0, false)
                OR p_value + coalesce(sum(greatest(h.amount, 0)), 0) <= p_limits[3])
        FROM concord_counter_hold h WHERE h.name = p_name);
END $$;

CREATE OR REPLACE FUNCTION concord_counter_open_free(
    p_name text, p_preferred integer, p_initial bigint
) RETURNS concord_counter LANGUAGE plpgsql AS $$
DECLARE
    c concord_counter;
    -- Rolling back to a savepoint undoes this setting together with the row lock.
    setting text := 'concord.counter_shard_' || concord_counter_bucket(p_name);
    candidate integer := coalesce(nullif(current_setting(setting, true), '')::integer, p_preferred);
    attempt integer := 0;
    ignored text;
BEGIN
    PERFORM FROM concord_counter r
        WHERE r.name = p_name AND r.shard = 0 AND num_nonnulls(r.minimum, r.maximum) > 0;
    IF FOUND THEN RETURN concord_counter_open(p_name, 0, p_initial); END IF;
    SELECT * INTO c FROM concord_counter r
        WHERE r.name = p_name AND r.shard = candidate FOR NO KEY UPDATE SKIP LOCKED;
    WHILE c IS NULL LOOP
        c := concord_counter_create_shard(p_name, candidate, p_initial);
        EXIT WHEN c.name IS NOT NULL;
        SELECT * INTO c FROM concord_counter r
            WHERE r.name = p_name LIMIT 1 FOR NO KEY UPDATE SKIP LOCKED;
        EXIT WHEN FOUND;
        PERFORM pg_advisory_xact_lock_shared(concord_counter_lock_key(p_name, NULL));
        candidate := attempt;
        attempt := attempt + 1;
    END LOOP;
    ignored := set_config(setting, c.shard::text, true);
    RETURN c;
END $$;

CREATE OR REPLACE FUNCTION concord_counter_emit(
    INOUT c concord_counter, p_before bigint, p_node text, p_kind text, p_call text, p_note jsonb
) LANGUAGE plpgsql AS $$
BEGIN
    IF c.minimum IS NOT NULL OR c.maximum IS NOT NULL THEN
        p_note := p_note || jsonb_build_object('bounds', ARRAY[c.minimum, c.maximum]);
    END IF;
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
    limits bigint[];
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
        limits := concord_counter_limits(c, p_limits);
        IF is_sharded THEN ending := 'sharded';
        ELSIF p_expected <> value THEN ending := 'mismatch';
        ELSIF wanted < limits[2] AND (p_verb <> 'add' OR p_number < 0) THEN ending := 'exceeded';
        ELSIF wanted > limits[3] AND (p_verb <> 'add' OR p_number > 0) THEN ending := 'exceeded';
        ELSIF has_holds AND NOT concord_counter_fits(
            p_name, limits, wanted, CASE WHEN p_verb = 'add' THEN p_number END)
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
        ELSIF ending IN ('mismatch', 'exceeded') THEN
            c := concord_counter_save_bounds(c, p_limits, false);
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
            c := concord_counter_save_bounds(c, p_limits, true);
            -- Only a value that is in one row can be compared with the bounds.
            IF value = (CASE WHEN p_verb = 'add' THEN c.value + p_number ELSE p_number END) THEN
                p_note := p_note || concord_counter_limits_note(limits);
            END IF;
            c := concord_counter_write(c, p_node, p_kind, p_call,
                CASE WHEN p_verb = 'add' THEN c.value + p_number ELSE p_number END, p_note);
        END IF;
    END IF;
    -- The caller's transaction may continue, so restore its timeout.
    ignored := set_config('lock_timeout', former, true);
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
    WHERE r.name = p_name AND r.shard = 0
        AND r.value + p_number >= concord_counter_limit(r.minimum, p_limits[2], p_limits[4])
        AND r.value + p_number <= concord_counter_limit(r.maximum, p_limits[3], p_limits[5])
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
            IF c.minimum IS NOT NULL OR c.maximum IS NOT NULL
                OR p_limits[2] > -9007199254740991 OR p_limits[3] < 9007199254740991
            THEN
                p_note := p_note || concord_counter_limits_note(concord_counter_limits(c, p_limits));
                c := concord_counter_save_bounds(c, p_limits, true);
            END IF;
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
            c.minimum := NULL;
            c.maximum := NULL;
            PERFORM concord_counter_write(
                c, p_node, p_kind, p_call, CASE WHEN c.shard = 0 THEN value ELSE 0 END, p_note);
        END LOOP;
    END IF;
    -- A refused write may have saved bounds for a counter that does not exist.
    IF ending = 'done'
        OR ending = 'mismatch' AND (version = 0 OR concord_counter_is_deleted(p_name))
    THEN
        UPDATE concord_counter r SET minimum = NULL, maximum = NULL
        WHERE r.name = p_name AND r.shard = 0 AND num_nonnulls(r.minimum, r.maximum) > 0;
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
    ELSIF NOT concord_counter_fits(
        p_name, concord_counter_limits(c, p_limits), value + p_amount, p_amount)
    THEN ending := 'exceeded';
    ELSE
        ending := 'done';
        INSERT INTO concord_counter_hold (name, branch, amount, at_us)
            VALUES (p_name, p_branch, p_amount, concord_now_us());
        c := concord_counter_save_bounds(c, p_limits, false);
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
    c := concord_counter_save_bounds(c, ARRAY[
        p_initial, (p_note->>'minimum')::bigint, (p_note->>'maximum')::bigint,
        (p_note ? 'minimum')::integer, (p_note ? 'maximum')::integer], true);
    PERFORM concord_counter_write(
        c, p_node, p_kind, p_branch, c.value + reserved, p_note - 'minimum' - 'maximum');
    RETURN 1;
END $$;
