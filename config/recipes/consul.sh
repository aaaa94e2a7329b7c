#!/bin/sh
# Takes a lock in Consul.
# The token is then in FENCING_TOKEN. Without the lock, the last command fails: don't write.
#
# Never write to the key without `acquire`. That sets LockIndex back to 0, so tokens repeat. If it has happened, delete
# the key. `fencegate hold` does that by itself.
# shellcheck disable=SC2034
session=$(curl -sf -X PUT -d '{"TTL": "15s"}' "$CONSUL_HTTP_ADDR/v1/session/create" | jq -r .ID)
curl -sf -o /dev/null -X PUT "$CONSUL_HTTP_ADDR/v1/kv/jobs/nightly?acquire=$session"
FENCING_TOKEN=$(curl -sf "$CONSUL_HTTP_ADDR/v1/kv/jobs/nightly?consistent" |
    jq -re --arg own "$session" '.[0] | select(.Session == $own) | "\(.CreateIndex).\(.LockIndex)"')
