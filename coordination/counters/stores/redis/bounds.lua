-- Apply the rules of core/bounds.py to RULES and `saved`.
--
--     RULES    '' or "initial lowest highest use use", with the `BoundUse` of each bound
--     saved    the value of KEYS[5]: "minimum,maximum" with null for no bound, or false for neither
--
-- Defines `initial`; `lowest` and `highest`, which the write is checked against; and these texts:
--
--     checked             those two bounds as members of the event's JSON object
--     if_applied          the value for KEYS[5] if the write is applied
--     if_refused          the same if it is not
--
-- This is inlined, so that a counter without bounds pays for one comparison.
local initial, lowest, highest = '0', -9007199254740991, 9007199254740991
local checked, if_applied, if_refused = '', saved, saved
if RULES ~= '' or saved then
    local function resolve(limit, use, saved_bound, widest)
        if limit == widest then limit = 'null' end
        if saved_bound == 'null' then return limit, limit, limit end
        local enforced = use == '2' and saved_bound or limit
        return enforced, use == '1' and limit or saved_bound, saved_bound
    end
    local low, high, low_use, high_use = 'null', 'null', '2', '2'
    if RULES ~= '' then
        initial, low, high, low_use, high_use = string.match(RULES, '^(%S+) (%S+) (%S+) (%d) (%d)$')
    end
    local saved_low, saved_high = string.match(saved or 'null,null', '^(.+),(.+)$')
    local low, applied_low, refused_low = resolve(low, low_use, saved_low, '-9007199254740991')
    local high, applied_high, refused_high = resolve(high, high_use, saved_high, '9007199254740991')
    if low ~= 'null' then lowest, checked = tonumber(low), '"minimum":' .. low .. ',' end
    if high ~= 'null' then highest, checked = tonumber(high), checked .. '"maximum":' .. high .. ',' end
    if_applied, if_refused = applied_low .. ',' .. applied_high, refused_low .. ',' .. refused_high
    if if_applied == 'null,null' then if_applied = false end
    if if_refused == 'null,null' then if_refused = false end
end
