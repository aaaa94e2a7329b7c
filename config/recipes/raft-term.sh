#!/bin/sh
# For `hold --lock exec:`, on a member of etcd. Prints the Raft term if this member leads.
status=$(etcdctl endpoint status -w json) || exit 75
echo "$status" | jq -e '.[0].Status | select(.leader == .header.member_id) | .raftTerm'
