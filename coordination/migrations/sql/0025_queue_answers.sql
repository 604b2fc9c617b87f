-- concord_queue_told: the answer that an earlier call with this op got.
--
-- A publisher inside its own transaction names in concord.first_use an op that no call has used.
-- The search is skipped then: under SERIALIZABLE its predicate lock would conflict with the answer
-- that every concurrent publisher inserts, and abort transactions that share no row.
CREATE OR REPLACE FUNCTION concord_queue_told(p_id bigint, p_op text, p_now bigint) RETURNS text
LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('concord.first_use', true) = p_op THEN RETURN NULL; END IF;
    RETURN (SELECT a.said FROM concord_queue_answer a
        WHERE a.queue_id = p_id AND a.op = p_op AND a.until_us > p_now);
END $$;
