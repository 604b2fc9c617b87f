-- The PostgreSQL functions of counters.
--
-- This is a readable copy that a test compares with a migrated database. Editing it changes no
-- database; see "PostgreSQL functions" in coordination/migrations/README.md.
--
-- Each call is one statement, either in autocommit or in the caller's transaction. A function that
-- changes a counter first locks its row. Under READ COMMITTED, each later statement takes a new
-- snapshot, and therefore sees the changes and saved results of the row's earlier holders.
--
-- An addition to a sharded counter locks any free row, and creates one if all are in use. Setting
-- the counter blocks the creation of rows, and then locks all of them in shard order. Shard 0
-- includes the initial value, so readers add that value while they see no shard 0.
--
-- A deleted counter keeps its rows until concord_counter_remove, and has each caller's initial value.
--
-- The SET clauses force index scans. A connection caches a plan until the table is next analyzed,
-- and a plan made for an empty table would read all of it. JIT is off because a disabled plan type
-- has a cost that would trigger compilation.
--
-- Names (../tables.py describes the columns):
--   call    the op id of a change
--   answer  a change's result, saved in concord_counter_answer for retries
--   ending  the status of a change
--   said    a summary of the change, such as "+5", which reveals an op id that was reused
--   p_node  "<store alias> <node name>" of the caller
--   p_kind  the kind of the event to emit
--   p_note  extra event data: the counter's options, and the actor and reason of a manual change
--
-- Shard 0 has the saved bounds. p_limits is the caller's initial, lowest and highest value, and
-- then the `BoundUse` of each bound (../../core/bounds.py).
--
-- History is read with concord_recent_counter_events, in base/observer/storage/functions.sql.


-- Add to a counter that the caller declares with one shard. The arguments and the results are those
-- of concord_counter_change, which handles every case but a new addition that succeeds.
-- Called by StoredCounter.change().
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


-- Apply one change, or return the saved result of the first call with the same op id.
-- Called by StoredCounter.change(), concord_counter_add and concord_counter_change_many.
--
--   p_wait_ms   how long to wait for the row lock
--   p_shard     the shard that an addition tries first
--   p_verb      the operation: 'add' adds p_number, and any other sets the counter to p_number
--   p_expected  the value that the counter must have, or NULL
--   p_kept_ms   how long to save the result; 0 does not save it
--
-- Returns the ending 'done', 'mismatch' (with p_expected), 'exceeded' (a limit), or 'sharded' if
-- the counter has several rows but the caller declared one shard.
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


-- Apply several changes to one counter, in order. Each succeeds or is rejected on its own.
-- p_changes has an array for each, with the arguments of concord_counter_change from p_shard on.
-- Called by StoredCounter.change_many().
CREATE OR REPLACE FUNCTION concord_counter_change_many(
    p_node text, p_name text, p_shards integer, p_limits bigint[], p_wait_ms bigint, p_changes jsonb
) RETURNS TABLE (o_ending text, o_value bigint, o_version bigint, o_said text)
LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET lock_timeout = 0 AS $$
DECLARE
    e jsonb;
BEGIN
    IF p_shards > 1 AND p_changes <> '[]' THEN
        PERFORM set_config('lock_timeout', p_wait_ms::text, true);
        PERFORM concord_counter_open_free(p_name, (p_changes->0->>0)::integer, p_limits[1]);
        -- Lock the unused op ids in a fixed order, so that overlapping batches cannot deadlock.
        -- Each gets an expired result, which its change replaces.
        INSERT INTO concord_counter_answer (name, call, ending, value, version, said, until_us)
        SELECT DISTINCT p_name, change->>5 AS call, '', 0, 0, '', 0
        FROM jsonb_array_elements(p_changes) AS change
        WHERE (change->>7)::bigint > 0 AND concord_now_us() >= coalesce((
            SELECT a.until_us FROM concord_counter_answer a
            WHERE a.name = p_name AND a.call = change->>5), 0)
        ORDER BY call
        ON CONFLICT (name, call) DO UPDATE SET until_us = 0 WHERE false;  -- only locks the row
    END IF;
    FOR e IN SELECT * FROM jsonb_array_elements(p_changes) LOOP
        SELECT r.ending, r.value, r.version, r.said INTO o_ending, o_value, o_version, o_said
            FROM concord_counter_change(p_node, p_name, p_shards, p_limits, p_wait_ms,
                (e->>0)::integer, e->>1, e->>2, (e->>3)::bigint, (e->>4)::bigint, e->>5, e->>6,
                (e->>7)::bigint, coalesce((e->>8)::jsonb, '{}')) r;
        RETURN NEXT;
    END LOOP;
END $$;


-- Delete a counter: reset all its shards, remove its bounds, and write its tombstone. The arguments
-- are as in concord_counter_change. p_held_kept_ms replaces p_kept_ms for the ending 'held'.
-- Called by StoredCounter.change().
--
-- Returns the ending 'done', 'held', or 'mismatch' if there is no counter with the expected value.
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


-- Lock and return all shards of a counter. Returns NULL if the wait times out while a transaction
-- that has written counters is prepared. PostgreSQL does not show which rows that one has locked.
-- Called by concord_counter_delete.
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


-- Return whether the counter was deleted, and has not been written since.
-- Called by the readers and writers of counters.
CREATE OR REPLACE FUNCTION concord_counter_is_deleted(p_name text) RETURNS boolean
LANGUAGE plpgsql STABLE SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
BEGIN
    RETURN EXISTS (SELECT FROM concord_counter_tombstone t WHERE t.name = p_name
        AND t.version = (SELECT sum(r.version) FROM concord_counter r WHERE r.name = p_name));
END $$;


-- Return the amount that takes a deleted counter's rows to p_initial. Of concurrent additions to
-- different shards, only the first gets it, and the others wait for that one unless it is 0.
-- Called by concord_counter_change and concord_counter_apply_hold, with a shard locked.
CREATE OR REPLACE FUNCTION concord_counter_restart(p_name text, p_initial bigint) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    amount bigint;
BEGIN
    DELETE FROM concord_counter_tombstone t WHERE t.name = p_name AND t.value <> p_initial
        RETURNING p_initial - t.value INTO amount;
    RETURN coalesce(amount, 0);
END $$;


-- Remove a counter that is still deleted at p_version, and return whether it was removed. Skips a
-- counter that is in use. A counter that was created again loses only its tombstone.
-- Called by CounterTombstones.remove() and concord_counter_remove_unobserved.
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


-- Remove up to p_limit counters that were deleted at least p_age_ms ago, unless an observer has
-- seen them. The observer removes those together with their records.
-- Called by the store together with concord_counter_clean_up.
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


-- Return the names under which concord_counter_write emits the events of a counter's shards.
-- Called by the functions that remove counters.
CREATE OR REPLACE FUNCTION concord_counter_event_names(p_alias text, p_name text) RETURNS text[]
LANGUAGE sql STABLE AS $$
    SELECT array_agg(concat_ws(' ', p_alias,
        CASE WHEN strpos(r.name, ' ') > 0 THEN '{' || r.name || '}' ELSE r.name END,
        nullif(r.shard, 0)))
    FROM concord_counter r WHERE r.name = p_name
$$;


-- Reserve p_amount for the transaction branch p_branch. Requires READ COMMITTED. The other
-- arguments and the endings are as in concord_counter_change.
-- Called by CounterHolds.hold().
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


-- Delete a branch's hold and add its amount, whatever the bounds. Returns the number of holds: 1,
-- or 0 if the branch has none. p_note has the caller's bounds, which are saved.
-- Called by CounterHolds.apply().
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


-- Return whether the new value p_value stays within the limits, whichever holds are applied later.
-- p_added is the amount that was added, or NULL if the value was set. The rule is that of
-- `HoldTotals` (../../core/capacity_holds.py).
-- Called by concord_counter_change and concord_counter_create_hold, with the counter locked.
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


-- Return the limit that a write is checked against. The rule is `BoundRequest.enforced`.
-- Called by concord_counter_add and concord_counter_limits.
CREATE OR REPLACE FUNCTION concord_counter_limit(p_saved bigint, p_limit bigint, p_use bigint)
RETURNS bigint LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN p_use = 2 THEN coalesce(p_saved, p_limit) ELSE p_limit END
$$;


-- Return the initial value, and the lowest and highest value that a write to this row may leave.
-- Called by the functions that change a counter or create a hold.
CREATE OR REPLACE FUNCTION concord_counter_limits(c concord_counter, p_limits bigint[])
RETURNS bigint[] LANGUAGE sql IMMUTABLE AS $$
    SELECT ARRAY[p_limits[1], concord_counter_limit(c.minimum, p_limits[2], p_limits[4]),
        concord_counter_limit(c.maximum, p_limits[3], p_limits[5])]
$$;


-- Return the event data for the result of concord_counter_limits.
-- Called by concord_counter_add and concord_counter_change.
CREATE OR REPLACE FUNCTION concord_counter_limits_note(p_limits bigint[])
RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT jsonb_strip_nulls(jsonb_build_object(
        'minimum', nullif(p_limits[2], -9007199254740991),
        'maximum', nullif(p_limits[3], 9007199254740991)))
$$;


-- Return one bound after a write. The rule is `BoundRequest.to_save`.
-- Called by concord_counter_save_bounds.
CREATE OR REPLACE FUNCTION concord_counter_bound_to_save(
    p_saved bigint, p_bound bigint, p_use bigint, p_is_applied boolean
) RETURNS bigint LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN p_use = 1 AND p_is_applied THEN p_bound
        WHEN p_use > 0 THEN coalesce(p_saved, p_bound)
        ELSE p_saved END
$$;


-- Save the bounds that a write leaves in a locked row, and return the row.
-- Called by the functions that change a counter, and by those of holds.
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


-- Return a counter's saved minimum and maximum as a JSON array, for the error of a refused write.
-- The function is volatile, so that it sees the row that the same statement has waited for.
-- Called by StoredCounter.change(), StoredCounter.change_many() and CounterHolds.hold().
CREATE OR REPLACE FUNCTION concord_counter_bounds(p_name text) RETURNS text LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
BEGIN
    RETURN (SELECT json_build_array(r.minimum, r.maximum)::text FROM concord_counter r
        WHERE r.name = p_name AND r.shard = 0);
END $$;


-- Lock and return the row of one shard, creating it if necessary.
-- Called by concord_counter_change and the functions of holds.
CREATE OR REPLACE FUNCTION concord_counter_open(p_name text, p_shard integer, p_initial bigint)
RETURNS concord_counter LANGUAGE plpgsql AS $$
DECLARE
    c concord_counter;
BEGIN
    LOOP
        SELECT * INTO c FROM concord_counter r
            WHERE r.name = p_name AND r.shard = p_shard FOR NO KEY UPDATE;
        IF FOUND THEN RETURN c; END IF;
        -- Only a call that began before migration 0052 asks for another shard than 0.
        IF p_shard > 0 THEN PERFORM concord_counter_open(p_name, 0, p_initial); END IF;
        INSERT INTO concord_counter (name, shard, value, version)
            VALUES (p_name, p_shard, CASE WHEN p_shard = 0 THEN p_initial ELSE 0 END, 0)
            ON CONFLICT DO NOTHING;
    END LOOP;
END $$;


-- Lock and return a shard that no other transaction is using. Waits only while the counter is being
-- set. A transaction keeps its first shard, so the rows grow only with the concurrent transactions.
-- For a counter with saved bounds, waits for shard 0 instead, because only one writer can check them.
-- Called by the functions that add to a sharded counter.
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


-- Create and return the row of a shard. Returns NULL instead of waiting if the row exists, another
-- transaction is creating it, or the counter is being set.
-- Called by concord_counter_open_free and concord_counter_change.
CREATE OR REPLACE FUNCTION concord_counter_create_shard(
    p_name text, p_shard integer, p_initial bigint
) RETURNS concord_counter LANGUAGE plpgsql AS $$
DECLARE
    c concord_counter;
BEGIN
    PERFORM FROM concord_counter r WHERE r.name = p_name AND r.shard = p_shard;
    IF FOUND THEN RETURN NULL; END IF;
    IF pg_try_advisory_xact_lock_shared(concord_counter_lock_key(p_name, NULL))
        AND pg_try_advisory_xact_lock(concord_counter_lock_key(p_name, p_shard))
    THEN
        -- Check again, because ON CONFLICT would wait for a writer of a row that was just created.
        INSERT INTO concord_counter (name, shard, value, version)
        SELECT p_name, p_shard, CASE WHEN p_shard = 0 THEN p_initial ELSE 0 END, 0
        WHERE NOT EXISTS (SELECT FROM concord_counter r WHERE r.name = p_name AND r.shard = p_shard)
        ON CONFLICT DO NOTHING RETURNING * INTO c;
    END IF;
    RETURN c;
END $$;


-- Return the key of the advisory lock on creating the shard p_shard, or with NULL, any shard.
-- Called by the functions that create shards or set a sharded counter.
CREATE OR REPLACE FUNCTION concord_counter_lock_key(p_name text, p_shard integer) RETURNS bigint
LANGUAGE sql STABLE AS $$
    SELECT hashtextextended(
        concat_ws(' ', concord_counter_bucket(p_name), p_shard), 'concord_counter'::regclass::bigint)
$$;


-- Map a name to one of 1,024 buckets. With advisory locks for each name, a transaction that creates
-- thousands of counters would exhaust the server's lock table.
-- Called by concord_counter_open_free and concord_counter_lock_key.
CREATE OR REPLACE FUNCTION concord_counter_bucket(p_name text) RETURNS integer
LANGUAGE sql IMMUTABLE AS $$
    SELECT hashtext(p_name) & 1023
$$;


-- Update a locked counter row, and emit its event.
-- Called by concord_counter_change, concord_counter_delete and concord_counter_apply_hold.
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


-- Emit the event of a counter row that was just updated, and return the row.
-- Called by concord_counter_add and concord_counter_write.
--
-- The event's name is "<store alias> <name> [<shard>]". A name with a space goes in braces, as in
-- `quote_name` (kernel/names.py), so that the counter "a 1" differs from shard 1 of the counter
-- "a".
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


-- Delete a batch of expired results, and cap the event table. That table's trigger cannot cap it if
-- every writer is SERIALIZABLE.
-- Called by the store after about 1 % of changes, outside the caller's transaction.
CREATE OR REPLACE FUNCTION concord_counter_clean_up() RETURNS void LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
BEGIN
    -- The subquery makes the time a constant, so that the index scan stops at the first live
    -- result.
    DELETE FROM concord_counter_answer WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM concord_counter_answer WHERE until_us <= (SELECT concord_now_us())
        ORDER BY until_us LIMIT 2000 FOR UPDATE SKIP LOCKED));
    PERFORM concord_event_cap((SELECT id FROM concord_event_row ORDER BY id DESC LIMIT 1));
END $$;
