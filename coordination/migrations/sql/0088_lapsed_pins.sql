CREATE OR REPLACE FUNCTION concord_lock_pin(p_leases jsonb, p_is_written boolean) RETURNS void
LANGUAGE plpgsql SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    v_lease jsonb;
    v_is_lost boolean;
    v_can_pin boolean := current_setting('transaction_read_only') = 'off'
        AND current_setting('transaction_isolation') NOT IN ('repeatable read', 'serializable');
    v_is_written boolean := p_is_written OR pg_current_xact_id_if_assigned() IS NOT NULL;
BEGIN
    FOR n IN 0 .. jsonb_array_length(p_leases) - 1 LOOP
        v_lease := p_leases -> n;
        v_is_lost := coalesce((v_lease ->> 3)::boolean, false);
        IF v_can_pin AND (v_is_written OR v_is_lost) THEN
            -- A claim counts as a holder until it is deleted. Renewals do not conflict with this.
            PERFORM FROM concord_lock_claim c
            WHERE c.lock_id = (SELECT l.id FROM concord_lock l
                    WHERE l.kind = v_lease ->> 0 AND l.name = v_lease ->> 1)
                AND c.call = v_lease ->> 2
                AND (c.until_us > concord_now_us() OR c.revoked_at_us IS NULL) FOR KEY SHARE;
            CONTINUE WHEN FOUND;
            -- A late renewal or a clean-up may have deleted the lapsed claim. Each grant and each
            -- forced release raises the token, and needs this row.
            PERFORM FROM concord_lock l
            WHERE l.kind = v_lease ->> 0 AND l.name = v_lease ->> 1
                AND l.token = (v_lease ->> 4)::bigint AND l.sole = '' FOR SHARE;
            v_is_lost := NOT FOUND;
        END IF;
        IF v_is_lost THEN
            RAISE EXCEPTION 'the lease of call % has ended', v_lease ->> 2 USING ERRCODE = 'CL004';
        END IF;
    END LOOP;
END $$;
