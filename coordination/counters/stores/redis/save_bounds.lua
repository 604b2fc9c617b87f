-- Write the bounds of an applied change. bounds.lua defines the variables.
if if_applied ~= saved then
    if if_applied then redis.call('SET', KEYS[5], if_applied) else redis.call('DEL', KEYS[5]) end
end
