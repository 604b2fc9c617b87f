-- counters/stores/postgresql/functions.sql describes these functions.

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
    ignored text;  -- An assignment is cheaper than PERFORM, which runs a query.
BEGIN
    -- Without this limit, the change could be applied after the caller has timed out.
    ignored := set_config('lock_timeout', p_wait_ms::text, true);
    c := concord_counter_open(p_name, p_shard, p_limits[1]);
    ending := NULL;
    SELECT a.ending, a.value, a.version, a.said INTO ending, value, version, said
        FROM concord_counter_answer a
        WHERE a.name = p_name AND a.call = p_call AND a.until_us > concord_now_us();
    IF ending IS NULL THEN
        value := c.value;
        IF p_shards > 1 THEN
            SELECT sum(r.value) INTO value FROM concord_counter r WHERE r.name = p_name;
        END IF;
        IF p_verb = 'add' THEN wanted := value + p_number; END IF;
        SELECT p_shards = 1 AND EXISTS (
                SELECT FROM concord_counter r WHERE r.name = p_name AND r.shard > 0),
            EXISTS (SELECT FROM concord_counter_hold h WHERE h.name = p_name)
        INTO is_sharded, has_holds;
        IF is_sharded THEN ending := 'sharded';
        ELSIF p_expected <> value THEN ending := 'mismatch';
        ELSIF wanted NOT BETWEEN p_limits[2] AND p_limits[3] THEN ending := 'exceeded';
        ELSIF has_holds AND NOT concord_counter_fits(
            p_name, p_limits, wanted, CASE WHEN p_verb = 'add' THEN p_number END)
        THEN ending := 'exceeded';
        ELSE
            ending := 'done';
            -- Setting a sharded counter puts the whole value in shard 0.
            IF p_shards > 1 AND p_verb <> 'add' THEN
                FOR other IN SELECT * FROM concord_counter r
                    WHERE r.name = p_name AND r.shard > 0 ORDER BY r.shard FOR NO KEY UPDATE
                LOOP
                    PERFORM concord_counter_write(other, p_node, p_kind, p_call, 0, p_note);
                END LOOP;
            END IF;
            c := concord_counter_write(c, p_node, p_kind, p_call,
                CASE WHEN p_verb = 'add' THEN c.value + p_number ELSE p_number END, p_note);
            value := wanted;
        END IF;
        version := c.version;
        said := p_said;
        IF p_kept_ms > 0 AND ending <> 'sharded' THEN
            INSERT INTO concord_counter_answer AS a
                (name, call, ending, value, version, said, until_us)
            VALUES (p_name, p_call, ending, value, version, said,
                concord_now_us() + p_kept_ms * 1000)
            ON CONFLICT (name, call) DO UPDATE SET (ending, value, version, said, until_us) =
                (excluded.ending, excluded.value, excluded.version, excluded.said,
                    excluded.until_us);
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
    last_shard integer;
BEGIN
    PERFORM set_config('lock_timeout', p_wait_ms::text, true);
    PERFORM concord_counter_open(p_name, 0, p_limits[1]);
    SELECT sum(r.value), max(r.version), max(r.shard) INTO value, version, last_shard
        FROM concord_counter r WHERE r.name = p_name;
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
        UPDATE concord_counter r SET value = r.value WHERE r.name = p_name AND r.shard = 0;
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
    c := concord_counter_open(p_name, 0, p_initial);
    PERFORM concord_counter_write(c, p_node, p_kind, p_branch, c.value + reserved, p_note);
    RETURN 1;
END $$;


CREATE OR REPLACE FUNCTION concord_counter_fits(
    p_name text, p_limits bigint[], p_value bigint, p_added bigint
) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN (SELECT p_value + coalesce(sum(least(h.amount, 0)), 0) >= p_limits[2]
            AND p_value + coalesce(sum(greatest(h.amount, 0)), 0) <= p_limits[3]
        FROM concord_counter_hold h
        WHERE h.name = p_name AND (p_added IS NULL OR (h.amount < 0) = (p_added < 0)));
END $$;
