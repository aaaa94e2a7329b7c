#!/bin/sh
# For `hold --lock exec:`. Prints the epoch if the node NODE_ID leads partition 0 of the topic `orders`.
#
# It needs kafka-python 3, because kafka-topics.sh doesn't print the epoch. Don't read leader-epoch-checkpoint: a new
# leader can still have the old epoch there. The epoch starts again at 0 if the topic is made anew.
# A broker that lags behind can end a new leader's job, or let the old job run on with its old token.
topic=$(kafka-python admin -b 127.0.0.1:9092 --format json topics describe -t orders) || exit 75
echo "$topic" |
    jq -e --argjson own "$NODE_ID" '.[0].partitions[] | select(.partition_index == 0 and .leader_id == $own) | .leader_epoch'
