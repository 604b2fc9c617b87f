-- Store the results of calls with an op id in small hashes, which cost a third of one key each.
--
--     local first_result, save_result = open_result(key)
--     if first_result then return first_result end
--     ...
--     save_result(result, ttl_ms)  -- at most once; replaces any earlier result
--
-- `key` names the call, and must be one of KEYS. It starts with its shard's prefix, "...{tag}:". A
-- result is stored under `key` itself if it is long or short-lived. These keys share the prefix:
--
--     results    string  "buckets salt": the number of hashes, and the salt of the digests
--     results:N  hash    96 bits of a salted digest of `key` -> 5 bytes of expiry in s, the result
--
-- The hashes form a linear hash table: it grows and shrinks by one bucket at a time, so that each
-- keeps Redis's compact listpack encoding at any call rate. Writes delete a bucket's expired
-- results, and an idle bucket expires with its last result.
local function open_result(key)
    local RESULT_BYTES_MAX, TTL_MS_MIN, MERGE_BELOW, SPLIT_ABOVE = 59, 120000, 12, 64
    local prefix = string.match(key, '^.-}:')
    local header = prefix .. 'results'
    local found = redis.call('MGET', key, header)
    local clock = redis.call('TIME')
    local now_us, now_ms = clock[1] * 1000000 + clock[2], clock[1] * 1000 + math.floor(clock[2] / 1000)
    local buckets, salt = string.match(found[2] or '', '^(%d+) (%d+)$')
    buckets = tonumber(buckets) or 1

    local function bucket_of(field)
        local _, bits = math.frexp(buckets)
        local number = struct.unpack('>I4', field) % 2 ^ bits
        return header .. ':' .. (number < buckets and number or number - 2 ^ (bits - 1))
    end

    -- The salt keeps a caller from choosing op ids that all fall into one bucket.
    local function locate()
        local digest = redis.sha1hex(salt .. key)
        local field = struct.pack('>I4I4I4', tonumber(string.sub(digest, 1, 8), 16),
            tonumber(string.sub(digest, 9, 16), 16), tonumber(string.sub(digest, 17, 24), 16))
        return field, bucket_of(field)
    end

    -- Returns whether the bucket is new.
    local function put(bucket, until_s, ...)
        redis.call('HSET', bucket, ...)
        local left_ms = redis.call('PTTL', bucket)
        if now_ms + left_ms < until_s * 1000 - 500 then redis.call('EXPIREAT', bucket, until_s) end
        return left_ms < 0
    end

    -- Delete the bucket's expired results, and return how many are left. After a resize, also move
    -- those that belong elsewhere, which is always one other bucket.
    local function clean(bucket, resized)
        local entries = redis.call('HGETALL', bucket)
        local removed, moved, target, latest_s = {}, {}, nil, 0
        for index = 1, #entries, 2 do
            local field, until_s = entries[index], struct.unpack('>I5', entries[index + 1])
            if until_s * 1000 <= now_ms then
                removed[#removed + 1] = field
            elseif resized and bucket_of(field) ~= bucket then
                target, latest_s = bucket_of(field), math.max(latest_s, until_s)
                removed[#removed + 1] = field
                moved[#moved + 1] = field
                moved[#moved + 1] = entries[index + 1]
            end
        end
        if target then put(target, latest_s, unpack(moved)) end
        if #removed > 0 then redis.call('HDEL', bucket, unpack(removed)) end
        return #entries / 2 - #removed
    end

    local function resize(size)
        local source
        if size > SPLIT_ABOVE then
            local _, bits = math.frexp(buckets)
            source, buckets = buckets - 2 ^ (bits - 1), buckets + 1
        elseif size < MERGE_BELOW and buckets > 1 then
            source, buckets = buckets - 1, buckets - 1
        else
            return
        end
        clean(header .. ':' .. source, true)
        redis.call('SET', header, buckets .. ' ' .. salt)
    end

    local field, bucket, entry
    if salt then
        field, bucket = locate()
        entry = redis.call('HGET', bucket, field)
    end

    local function save_result(result, ttl_ms)
        local is_lasting = tonumber(ttl_ms) >= TTL_MS_MIN
        if is_lasting and not salt then
            salt = string.format('%.0f', now_us)
            redis.call('SET', header, '1 ' .. salt)
            field, bucket = locate()
        end
        if not is_lasting or #result > RESULT_BYTES_MAX then
            redis.call('SET', key, result, 'PX', ttl_ms)
            if entry then redis.call('HDEL', bucket, field) end
            return
        end
        local until_s = math.ceil((now_ms + ttl_ms) / 1000)
        local is_new = put(bucket, until_s, field, struct.pack('>I5', until_s) .. result)
        if found[1] then redis.call('DEL', key) end
        -- Reading the whole bucket on one write in four is enough, and cheaper than on every write.
        if is_new or string.byte(field, 12) % 4 == 0 then resize(clean(bucket, false)) end
    end

    local is_live = entry and struct.unpack('>I5', entry) * 1000 > now_ms
    return found[1] or is_live and string.sub(entry, 6), save_result
end
