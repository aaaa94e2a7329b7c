if redis.call('GET', KEYS[1]) ~= ARGV[1] then return redis.error_reply('NOTHELD the lease has run out') end
local now = redis.call('TIME')
local last = tonumber(redis.call('GET', KEYS[2]) or 0)
local token = string.format('%.0f', math.max(last + 1, now[1] * 1000000 + now[2]))
redis.call('SET', KEYS[2], token)
return token
