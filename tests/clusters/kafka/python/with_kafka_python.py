"""A job with kafka-python. store.py describes the verbs."""

import os
import sys
from itertools import islice

from kafka import KafkaConsumer, KafkaProducer, TopicPartition

ADDRESS = os.environ["ADDRESS"]
RECORDS = 100


def work(topic: str) -> None:
    producer = KafkaProducer(bootstrap_servers=ADDRESS, transactional_id=topic)
    producer.init_transactions()
    producer.begin_transaction()
    producer.send(topic, key=b"aborted", value=b"aborted").get()
    producer.abort_transaction()
    producer.begin_transaction()
    for number in range(1, RECORDS + 1):
        producer.send(topic, key=f"key-{number}".encode(), value=b"x" * 100 * number)
    producer.commit_transaction()
    producer.close()

    consumer = KafkaConsumer(
        topic, bootstrap_servers=ADDRESS, group_id=topic, auto_offset_reset="earliest", isolation_level="read_committed"
    )
    records = list(islice(consumer, RECORDS))
    consumer.commit()
    consumer.close()
    print(*sorted(f"{record.partition} {record.key.decode()} {len(record.value)}" for record in records), sep="\n")


def write(topic: str) -> None:
    producer = KafkaProducer(bootstrap_servers=ADDRESS)
    for line in map(str.strip, sys.stdin):
        producer.send(topic, key=line.encode(), value=line.encode()).get(timeout=30)
        print(line)
    producer.close()


def read(topic: str) -> None:
    consumer = KafkaConsumer(bootstrap_servers=ADDRESS, auto_offset_reset="earliest")
    partitions = [TopicPartition(topic, number) for number in consumer.partitions_for_topic(topic)]
    consumer.assign(partitions)
    for record in islice(consumer, sum(consumer.end_offsets(partitions).values())):
        print(record.value.decode())
    consumer.close()


{"work": work, "write": write, "read": read}[sys.argv[1]](sys.argv[2])
