#!/bin/sh
# For `hold --lock exec:`. On the active NameNode, prints the epoch that most JournalNodes have promised.
# JOURNAL_NODES lists all their hosts. JOURNAL is the last part of the qjournal:// URL.
#
# JMX shows an old epoch for one metrics period, 10 s by default, so a new NameNode waits for 15 s. Raise this if your
# period is longer. The write to /tmp, by WebHDFS without a login, proves that the JournalNodes still accept this NameNode.
active_since() {
    status=$(curl -sSf "http://$(hostname):9870/jmx?qry=Hadoop:service=NameNode,name=NameNodeStatus") || exit 75
    echo "$status" | jq -e '.beans[0] | select(.State == "active") | .LastHATransitionTime'
}
since=$(active_since) || exit
[ $(($(date +%s) - since / 1000)) -gt 15 ] || exit 1
epoch=$(for node in $JOURNAL_NODES; do
    curl -sf -m 2 "http://$node:8480/jmx?get=Hadoop:service=JournalNode,name=Journal-$JOURNAL::LastPromisedEpoch" &
done | jq -se --argjson all "$(echo "$JOURNAL_NODES" | wc -w)" \
    'map(.beans[0].LastPromisedEpoch) | group_by(.) | map(select(length > $all / 2))[0][0]') || exit 75
curl -sSf -X PUT "http://$(hostname):9870/webhdfs/v1/tmp?op=SETTIMES&modificationtime=$(date +%s)000" || exit 75
again=$(active_since) && [ "$again" = "$since" ] && echo "$epoch"
