#!/bin/sh
# Takes a lock in Redis, with the same keys as `fencegate hold`.
# The token is then in FENCING_TOKEN. Without the lock, the last command fails: don't write.
# shellcheck disable=SC2034
FENCING_TOKEN=$(redis-cli --raw EVAL "
    if not redis.call('SET', KEYS[1], ARGV[1], 'NX', 'PX', 15000) then return '' end
    local now = redis.call('TIME')
    local number = math.max(tonumber(redis.call('GET', KEYS[2]) or 0) + 1, now[1] * 1000000 + now[2])
    redis.call('SET', KEYS[2], string.format('%.0f', number))
    return redis.call('GET', KEYS[2])" 2 nightly '{nightly}:fencing-token' "$(cat /proc/sys/kernel/random/uuid)" |
    grep -xE '[0-9]+')
