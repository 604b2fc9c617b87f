-- The PostgreSQL trigger function of the audit log.
--
-- This is a readable copy that a test compares with a migrated database. Editing it changes no
-- database; see "PostgreSQL functions" in coordination/migrations/README.md.


-- Reject any UPDATE, DELETE or TRUNCATE of concord_audit_entry. Truncating is allowed if the table
-- is empty or the whole database is being flushed.
-- Called by the triggers concord_audit_update, concord_audit_delete and concord_audit_truncate. The
-- first fires only if the row changes, because loaddata may overwrite a row with an identical one.
CREATE OR REPLACE FUNCTION concord_audit_append_only() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    has_entries boolean;
BEGIN
    IF TG_OP = 'TRUNCATE' THEN
        EXECUTE format('SELECT EXISTS (SELECT FROM %s)', TG_RELID::regclass) INTO has_entries;
        -- Django's flush, which also ends every TransactionTestCase, names all tables at once.
        IF NOT has_entries OR current_query() LIKE '%concord\_event%' THEN
            RETURN NULL;
        END IF;
    END IF;
    RAISE EXCEPTION 'Concord''s audit log is append-only, so % is not allowed', TG_OP
        USING ERRCODE = 'insufficient_privilege',
        HINT = 'With loaddata, pass --exclude coordination.auditentry --exclude coordination.audithead.';
END $$;
