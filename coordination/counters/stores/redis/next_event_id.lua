-- For add_many.lua: newer servers stop the clock during a script, so count on from `last_id`.
if now + 0 <= last_id then now = string.format('%.0f', last_id + 1) end
last_id = now + 0
