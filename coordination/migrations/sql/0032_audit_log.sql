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

-- loaddata may write a row over an identical one.
CREATE OR REPLACE TRIGGER concord_audit_update BEFORE UPDATE ON concord_audit_entry
    FOR EACH ROW WHEN (OLD.* IS DISTINCT FROM NEW.*) EXECUTE FUNCTION concord_audit_append_only();
CREATE OR REPLACE TRIGGER concord_audit_delete BEFORE DELETE ON concord_audit_entry
    FOR EACH ROW EXECUTE FUNCTION concord_audit_append_only();
CREATE OR REPLACE TRIGGER concord_audit_truncate BEFORE TRUNCATE ON concord_audit_entry
    FOR EACH STATEMENT EXECUTE FUNCTION concord_audit_append_only();
