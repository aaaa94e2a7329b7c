#!/bin/sh
# Takes a lock in etcd with a lease and one key.
# The token is then in FENCING_TOKEN. Without the lock, the last command fails: don't write.
# shellcheck disable=SC2034
lease=$(etcdctl lease grant 15 | cut -d' ' -f2)
taken=$(printf 'create("nightly-key") = "0"\n\nput nightly-key me --lease=%s\n\n\n' "$lease" | etcdctl txn -w json)
FENCING_TOKEN=$(echo "$taken" | jq -e 'select(.succeeded) | .header.revision')
