#!/bin/sh
# For `hold --lock exec:`. Prints the epoch if this node is Kafka's active controller. NODE_ID is its node.id.
status=$(kafka-metadata-quorum.sh --bootstrap-server 127.0.0.1:9092 describe --status) || exit 75
echo "$status" |
    awk -v own="$NODE_ID" '$1 == "LeaderId:" { id = $2 } $1 == "LeaderEpoch:" { epoch = $2 }
        END { if (epoch == "" || id != own) exit 1; print epoch }'
