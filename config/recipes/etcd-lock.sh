#!/bin/sh
# Writes under `etcdctl lock`. ETCD_LOCK_KEY names the lock's own key. If it is gone, the lock is lost and the script ends.
# shellcheck disable=SC2016
etcdctl lock nightly -- sh -ec '
    FENCING_TOKEN=$(etcdctl get "$ETCD_LOCK_KEY" -w json | jq -e ".kvs[0].create_revision")
    curl -f -H "Fencing-Token: $FENCING_TOKEN" -T report.csv http://127.0.0.1:8080/reports/today
'
