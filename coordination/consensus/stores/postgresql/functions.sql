-- The PostgreSQL functions of write-once registers: as one acceptor of a Paxos quorum, and as the
-- only store of a register.
--
-- This is a readable copy that a test compares with a migrated database. Editing it changes no
-- database; see "PostgreSQL functions" in coordination/migrations/README.md.
--
-- Each call is one statement on a connection in autocommit, so it has committed when the caller
-- gets the reply. Requests share an advisory lock, and changes of the acceptor's identity, view or
-- floor take it exclusively. A row lock would instead write to concord_consensus_seat for every
-- request. Under READ COMMITTED, each statement after the lock sees the work of its earlier
-- holders.
--
-- The SET clauses force index scans. A connection caches a plan until the table is next analyzed,
-- and a plan made for an empty table would read all of it. JIT is off because a disabled plan type
-- has a cost that would trigger compilation.
--
-- Names (../tables.py describes the columns):
--   seat         the row that describes this database as an acceptor, or as a store of registers
--   cell         an acceptor's state for one register: its promise, and the value that it accepted
--   incarnation  the id that an acceptor gets when it is initialized (its "birth")
--   view         the members of the quorum; `version` numbers the views
--   period       the time span that a register belongs to; a whole period is deleted at once
--   floor        the lowest period that has not been deleted ("forgotten")
--   verb, said   the operation of a request, and the status of its reply


-- --- Paxos acceptor ------------------------------------------------------------------------------


-- Handle Paxos requests. p_messages is a JSON array of [verb, period, key, ballot, value], sorted
-- by register so that two calls cannot deadlock.
-- Called by Acceptor.request() and Acceptor.start_request().
--
-- Returns a row for each request: that of concord_acceptor_cell_ask, or 'forgotten' with the floor.
-- If the acceptor may not vote, it returns one row instead:
--   unfit     it may lose or have lost commits; `detail` is the reason
--   unseated  it is not initialized, or has another incarnation, which is in `detail`
--   outdated  its view has another version, which is in `detail`
CREATE OR REPLACE FUNCTION concord_acceptor_ask(
    p_incarnation text, p_version integer, p_messages text
) RETURNS TABLE (said text, detail text, value text) LANGUAGE plpgsql AS $$
DECLARE
    s concord_consensus_seat;
    m jsonb;
BEGIN
    detail := concord_consensus_unfit();
    IF detail <> '' THEN said := 'unfit'; RETURN NEXT; RETURN; END IF;
    PERFORM concord_consensus_enter(false);
    SELECT * INTO s FROM concord_consensus_seat c WHERE c.role = 'acceptor';
    IF s.incarnation IS DISTINCT FROM p_incarnation THEN
        said := 'unseated'; detail := s.incarnation;
        RETURN NEXT; RETURN;
    END IF;
    IF s.host <> concord_consensus_host() THEN
        said := 'unfit'; detail := 'it was promoted or restored since its birth';
        RETURN NEXT; RETURN;
    END IF;
    IF s.version <> p_version THEN
        said := 'outdated'; detail := s.version;
        RETURN NEXT; RETURN;
    END IF;
    FOR m IN SELECT e.message FROM jsonb_array_elements(p_messages::jsonb)
        WITH ORDINALITY AS e (message, number) ORDER BY e.number
    LOOP
        IF (m->>1)::integer < s.floor THEN
            said := 'forgotten'; detail := s.floor; value := NULL;
        ELSE
            SELECT a.said, a.detail, a.value INTO said, detail, value
                FROM concord_acceptor_cell_ask(
                    m->>0, (m->>1)::integer, m->>2, m->>3, m->>4) a;
        END IF;
        RETURN NEXT;
    END LOOP;
END $$;


-- Handle one Paxos request for one register.
-- Called by concord_acceptor_ask.
--
--   look     reads, and returns 'seen' with the accepted ballot (`detail`) and value, if any
--   prepare  is phase 1, and returns 'promised' with the same two fields
--   accept   is phase 2, and returns 'agreed'
--
-- Both phases return 'refused', with the promised ballot, if that is higher than p_ballot.
CREATE OR REPLACE FUNCTION concord_acceptor_cell_ask(
    p_verb text, p_period integer, p_key text, p_ballot text, p_value text,
    OUT said text, OUT detail text, OUT value text
) LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
BEGIN
    IF p_verb = 'look' THEN
        said := 'seen';
        SELECT c.ballot, c.value INTO detail, value FROM concord_acceptor_cell c
            WHERE c.period = p_period AND c.key = p_key;
        RETURN;
    END IF;
    IF p_verb = 'prepare' THEN
        said := 'promised';
        INSERT INTO concord_acceptor_cell AS c (period, key, promised)
            VALUES (p_period, p_key, p_ballot)
            ON CONFLICT (period, key) DO UPDATE SET promised = excluded.promised
                WHERE c.promised <= excluded.promised
            RETURNING c.ballot, c.value INTO detail, value;
    ELSE
        said := 'agreed';
        INSERT INTO concord_acceptor_cell AS c (period, key, promised, ballot, value)
            VALUES (p_period, p_key, p_ballot, p_ballot, p_value)
            ON CONFLICT (period, key) DO UPDATE
                SET promised = excluded.promised, ballot = excluded.ballot, value = excluded.value
                WHERE c.promised <= excluded.promised
            RETURNING c.ballot INTO detail;
    END IF;
    IF NOT FOUND THEN
        said := 'refused';
        SELECT c.promised INTO detail FROM concord_acceptor_cell c
            WHERE c.period = p_period AND c.key = p_key;
    END IF;
END $$;


-- Return the acceptor's identity, view and floor. `fault` says why it may not vote, or is empty.
-- Called by Acceptor.read_info().
CREATE OR REPLACE FUNCTION concord_acceptor_seat(
    OUT incarnation text, OUT view text, OUT "floor" integer, OUT fault text
) LANGUAGE plpgsql AS $$
DECLARE
    s concord_consensus_seat;
BEGIN
    fault := concord_consensus_unfit();
    SELECT * INTO s FROM concord_consensus_seat c WHERE c.role = 'acceptor';
    incarnation := s.incarnation;
    view := s.view;
    "floor" := coalesce(s.floor, 0);
    IF s.host <> concord_consensus_host() THEN
        fault := 'it was promoted or restored since its birth';
    END IF;
END $$;


-- Change the acceptor's seat, and return whether the operation was applied. Each p_verb has its
-- caller:
--   birth    Acceptor.initialize() creates the seat, with the view p_view of version p_number
--   install  Acceptor.install_view() stores that view if it is newer
--   floor    Acceptor.raise_floor() deletes the registers of periods below p_number
--   bury     Acceptor.wipe() deletes the seat and all registers
CREATE OR REPLACE FUNCTION concord_acceptor_sit(
    p_verb text, p_incarnation text, p_number integer, p_view text
) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    PERFORM concord_consensus_enter(true);
    IF p_verb = 'bury' THEN
        DELETE FROM concord_acceptor_cell;
        DELETE FROM concord_consensus_seat c WHERE c.role = 'acceptor';
        RETURN true;
    END IF;
    IF p_verb = 'birth' THEN
        INSERT INTO concord_consensus_seat (role, incarnation, host, version, view, floor)
            VALUES ('acceptor', p_incarnation, concord_consensus_host(), p_number, p_view, 0)
            ON CONFLICT DO NOTHING;
        IF NOT FOUND THEN RETURN false; END IF;
        -- Any existing cells belong to an earlier incarnation.
        DELETE FROM concord_acceptor_cell;
        RETURN true;
    END IF;
    IF p_verb = 'install' THEN
        UPDATE concord_consensus_seat c SET version = p_number, view = p_view
            WHERE c.role = 'acceptor' AND c.incarnation = p_incarnation AND c.version < p_number;
        RETURN FOUND;
    END IF;
    UPDATE concord_consensus_seat c SET floor = greatest(c.floor, p_number)
        WHERE c.role = 'acceptor' AND c.incarnation = p_incarnation;
    IF NOT FOUND THEN RETURN false; END IF;
    DELETE FROM concord_acceptor_cell c WHERE c.period < p_number;
    RETURN true;
END $$;


-- --- Registers in this database alone ------------------------------------------------------------


-- Return a register's value, or NULL if it has none. If its period was deleted, return the floor
-- instead.
-- Called by RegisterStore.read() and the two functions below.
CREATE OR REPLACE FUNCTION concord_register_read(
    p_period integer, p_key text, OUT "floor" integer, OUT value text
) LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    lowest integer := coalesce(
        (SELECT c.floor FROM concord_consensus_seat c WHERE c.role = 'registers'), 0);
BEGIN
    IF p_period < lowest THEN "floor" := lowest; RETURN; END IF;
    SELECT r.value INTO value FROM concord_register r
        WHERE r.period = p_period AND r.key = p_key;
END $$;


-- Write p_value unless the register has a value, and return the result of reading it. Raises an
-- error if the server could lose the commit.
-- Called by RegisterStore.decide() and concord_register_many.
CREATE OR REPLACE FUNCTION concord_register_decide(
    p_period integer, p_key text, p_value text, OUT "floor" integer, OUT value text
) LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    fault text := concord_consensus_unfit();
BEGIN
    IF fault <> '' THEN
        RAISE EXCEPTION 'a decision could be forgotten: %', fault;
    END IF;
    PERFORM concord_consensus_enter(false);
    SELECT * INTO "floor", value FROM concord_register_read(p_period, p_key);
    IF value IS NOT NULL OR "floor" IS NOT NULL THEN RETURN; END IF;
    INSERT INTO concord_register (period, key, value) VALUES (p_period, p_key, p_value)
        ON CONFLICT DO NOTHING;
    -- The INSERT waited for any concurrent writer to commit, so this statement sees the winner.
    SELECT r.value INTO value FROM concord_register r
        WHERE r.period = p_period AND r.key = p_key;
END $$;


-- Decide or read several registers in one transaction. p_wishes holds the proposals: a JSON array
-- of [period, key, value], sorted so that two calls cannot deadlock. A null value only reads.
-- Called by RegisterStore.decide_many().
CREATE OR REPLACE FUNCTION concord_register_many(p_wishes text)
RETURNS TABLE ("floor" integer, value text) LANGUAGE plpgsql AS $$
DECLARE
    w jsonb;
BEGIN
    FOR w IN SELECT e.wish FROM jsonb_array_elements(p_wishes::jsonb)
        WITH ORDINALITY AS e (wish, number) ORDER BY e.number
    LOOP
        IF w->>2 IS NULL THEN
            SELECT r.floor, r.value INTO "floor", value
                FROM concord_register_read((w->>0)::integer, w->>1) r;
        ELSE
            SELECT r.floor, r.value INTO "floor", value
                FROM concord_register_decide((w->>0)::integer, w->>1, w->>2) r;
        END IF;
        RETURN NEXT;
    END LOOP;
END $$;


-- Delete the registers of periods below p_period, and raise the floor so that they cannot be
-- written again.
-- Called by RegisterStore.forget_before().
CREATE OR REPLACE FUNCTION concord_register_forget(p_period integer)
RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM concord_consensus_enter(true);
    INSERT INTO concord_consensus_seat AS c (role, incarnation, host, version, view, floor)
        VALUES ('registers', '', '', 0, '', p_period)
        ON CONFLICT (role) DO UPDATE SET floor = greatest(c.floor, excluded.floor);
    DELETE FROM concord_register r WHERE r.period < p_period;
END $$;


-- --- Helpers -------------------------------------------------------------------------------------


-- Take the advisory lock until the transaction ends: exclusively if p_alone, and otherwise shared.
-- Called by every function that handles Paxos requests, writes a register or changes a seat.
CREATE OR REPLACE FUNCTION concord_consensus_enter(p_alone boolean)
RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    -- 'cons', 'ensu' in ASCII.
    IF p_alone THEN
        PERFORM pg_advisory_xact_lock(1668247155, 1701737333);
    ELSE
        PERFORM pg_advisory_xact_lock_shared(1668247155, 1701737333);
    END IF;
END $$;


-- Return the server setting that could lose a commit, as a message, or '' if commits are durable.
-- durable_storage.py sets concord.durable_storage.
-- Called by concord_acceptor_ask, concord_acceptor_seat and concord_register_decide.
CREATE OR REPLACE FUNCTION concord_consensus_unfit() RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    advice text := ' (turn it on or, if the provider''s storage makes commits durable, list the '
        || 'database in COORDINATION["DURABLE_DATABASES"])';
BEGIN
    RETURN CASE
        WHEN current_setting('synchronous_commit') = 'off' THEN 'its synchronous_commit is off'
        WHEN current_setting('concord.durable_storage', true) = 'on' THEN ''
        WHEN current_setting('fsync') = 'off' THEN 'its fsync is off' || advice
        WHEN current_setting('full_page_writes') = 'off'
            THEN 'its full_page_writes is off' || advice
        ELSE ''
    END;
END $$;


-- Return the cluster's id and WAL timeline. A promoted standby or a point-in-time recovery has a
-- new timeline, and a restored dump has another cluster id. Such a server may lack earlier
-- promises. Raises an error on a standby, which cannot promise and may be behind.
-- Called by the acceptor's functions, which save it at initialization and compare it afterwards.
CREATE OR REPLACE FUNCTION concord_consensus_host() RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    host text := concord_cluster_id() || ' ' || concord_timeline();
BEGIN
    IF host IS NULL THEN
        RAISE insufficient_privilege USING MESSAGE = 'an acceptor must notice a failover or a '
            || 'restore. Let its role run pg_control_system(), pg_control_checkpoint() and '
            || 'pg_control_recovery(), or choose another store';
    END IF;
    RETURN host;
END $$;
