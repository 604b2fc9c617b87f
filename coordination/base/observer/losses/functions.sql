-- The PostgreSQL functions that tell a server from its copies. Hosted servers withhold some system
-- functions, with various errors, so each returns NULL if it cannot find out.
--
-- This is a readable copy that a test compares with a migrated database. Editing it changes no
-- database; see "PostgreSQL functions" in coordination/migrations/README.md.


-- Return the id that initdb gave the cluster.
-- Called by PostgreSQLMarks.read() and concord_consensus_host.
CREATE OR REPLACE FUNCTION concord_cluster_id() RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN (pg_control_system()).system_identifier;
EXCEPTION WHEN OTHERS THEN
    RETURN NULL;
END $$;


-- Return the WAL timeline as eight hexadecimal digits. A promotion or a point-in-time recovery
-- starts a new one. Raises an error on a standby, whose rows may lag.
-- Called by PostgreSQLMarks.read() and concord_consensus_host.
CREATE OR REPLACE FUNCTION concord_timeline() RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    timeline integer;
BEGIN
    IF pg_is_in_recovery() THEN
        RAISE read_only_sql_transaction USING MESSAGE = 'recovery is in progress';
    END IF;
    BEGIN
        RETURN left(pg_walfile_name(pg_current_wal_insert_lsn()), 8);
    EXCEPTION WHEN OTHERS THEN
        NULL;  -- The control file has the timeline too.
    END;
    BEGIN
        -- A promotion writes it to the first field, and the next checkpoint moves it to the second.
        timeline := (pg_control_recovery()).min_recovery_end_timeline;
        timeline := greatest(timeline, (pg_control_checkpoint()).timeline_id);
        RETURN lpad(upper(to_hex(timeline)), 8, '0');
    EXCEPTION WHEN OTHERS THEN
        RETURN NULL;
    END;
END $$;
