"""The suite's own admin client. Each line of the input is a call, and each line of the output its result, as JSON.

It is a process of its own, because the suite's folder `kafka` hides the library of that name.
"""

import json
import sys
from contextlib import closing, suppress

from kafka import KafkaAdminClient, TopicPartition
from kafka.errors import KafkaError, TopicAlreadyExistsError


def create(admin: KafkaAdminClient, topic: str, replicas: list[list[int]]) -> None:
    with suppress(TopicAlreadyExistsError):
        admin.create_topics({topic: {"assignments": dict(enumerate(replicas))}})


def partitions(admin: KafkaAdminClient, topics: list[str] | None) -> list[dict]:
    return [partition for topic in admin.describe_topics(topics) for partition in topic["partitions"]]


def controller(admin: KafkaAdminClient) -> int:
    return admin.describe_metadata_quorum()["topics"][0]["partitions"][0]["leader_id"]


def elect(admin: KafkaAdminClient, topic: str, replicas: list[int]) -> None:
    admin.alter_partition_reassignments({TopicPartition(topic, 0): replicas}, timeout_ms=3000)
    admin.elect_leaders(0, {topic: [0]}, timeout_ms=3000)


CALLS = {call.__name__: call for call in (create, partitions, controller, elect)}

for name, *arguments in map(json.loads, sys.stdin):
    try:
        with closing(KafkaAdminClient(bootstrap_servers=sys.argv[1:], request_timeout_ms=5000)) as client:
            answer = {"result": CALLS[name](client, *arguments)}
    except (KafkaError, OSError) as error:
        answer = {"error": repr(error)}
    print(json.dumps(answer))
