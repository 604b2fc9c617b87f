-- The PostgreSQL functions of heartbeats.
--
-- This is a readable copy that a test compares with a migrated database. Editing it changes no
-- database; see "PostgreSQL functions" in coordination/migrations/README.md.
--
-- A process has one row of concord_heartbeat for each hour, and the key ends with sent_at. The live
-- version of a row is therefore its last index entry. Both functions step backwards onto that
-- entry, and never visit the dead versions that an old snapshot keeps. Rows are deleted only from
-- hours that are no longer read.


-- Replace a process's heartbeat. Return whether it is the first of that process in this hour.
CREATE OR REPLACE FUNCTION concord_heartbeat_save(
    p_node text, p_name text, p_report text, p_is_shutdown boolean
) RETURNS boolean LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    v_hour timestamptz := date_trunc('hour', v_now, 'UTC');
BEGIN
    UPDATE concord_heartbeat SET sent_at = v_now, report = p_report, is_shutdown = p_is_shutdown
    WHERE ctid = (
        SELECT ctid FROM concord_heartbeat WHERE hour = v_hour AND node = p_node AND name = p_name
        ORDER BY sent_at DESC LIMIT 1);
    IF FOUND THEN
        RETURN false;
    END IF;
    INSERT INTO concord_heartbeat (hour, node, name, sent_at, report, is_shutdown)
    VALUES (v_hour, p_node, p_name, v_now, p_report, p_is_shutdown) ON CONFLICT DO NOTHING;
    RETURN true;
END $$;


-- Return the last row of each process of a node, for this hour and for the previous one.
CREATE OR REPLACE FUNCTION concord_heartbeat_read(p_node text)
RETURNS TABLE (name text, sent_at timestamptz, report text, is_shutdown boolean)
LANGUAGE plpgsql STABLE ROWS 20
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off AS $$
DECLARE
    v_hour timestamptz := date_trunc('hour', clock_timestamp(), 'UTC');
BEGIN
    RETURN QUERY WITH RECURSIVE latest AS (
        SELECT h.* FROM (VALUES (v_hour), (v_hour - interval '1 hour')) AS hours(hour), LATERAL (
            SELECT * FROM concord_heartbeat b WHERE b.hour = hours.hour AND b.node = p_node
            ORDER BY b.name DESC, b.sent_at DESC LIMIT 1) AS h
        UNION ALL SELECT h.* FROM latest l, LATERAL (
            SELECT * FROM concord_heartbeat b
            WHERE b.hour = l.hour AND b.node = p_node AND b.name < l.name
            ORDER BY b.name DESC, b.sent_at DESC LIMIT 1) AS h
    ) SELECT l.name, l.sent_at, l.report, l.is_shutdown FROM latest l;
END $$;
