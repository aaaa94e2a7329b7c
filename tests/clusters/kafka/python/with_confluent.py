"""A job with confluent-kafka, which uses librdkafka. store.py describes the verbs."""

import os
import sys

from confluent_kafka import Consumer, KafkaException, Message, Producer, TopicPartition

CLUSTER = {"bootstrap.servers": os.environ["ADDRESS"]}
RECORDS = 100


def work(topic: str) -> None:
    producer = Producer(CLUSTER | {"transactional.id": topic})
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce(topic, key="aborted", value="aborted")
    producer.flush()
    producer.abort_transaction()
    producer.begin_transaction()
    for number in range(1, RECORDS + 1):
        producer.produce(topic, key=f"key-{number}", value="x" * 100 * number)
    producer.commit_transaction()

    consumer = Consumer(CLUSTER | {"group.id": topic, "auto.offset.reset": "earliest", "enable.auto.commit": False})
    consumer.subscribe([topic])
    records = [checked(consumer.poll()) for _ in range(RECORDS)]
    consumer.commit(asynchronous=False)
    consumer.close()
    print(*sorted(f"{record.partition()} {record.key().decode()} {len(record.value())}" for record in records), sep="\n")


def write(topic: str) -> None:
    acks = os.environ.get("ACKS", "all")
    producer = Producer(CLUSTER | {"acks": acks, "enable.idempotence": acks == "all", "delivery.timeout.ms": 30_000})
    for line in map(str.strip, sys.stdin):
        producer.produce(topic, key=line, value=line, on_delivery=lambda _, record: print(checked(record).value().decode()))
        producer.flush()


def read(topic: str) -> None:
    consumer = Consumer(CLUSTER | {"group.id": topic, "enable.auto.commit": False})
    partitions = [TopicPartition(topic, number, 0) for number in consumer.list_topics(topic, 60).topics[topic].partitions]
    count = sum(consumer.get_watermark_offsets(partition, 60)[1] for partition in partitions)
    consumer.assign(partitions)
    for _ in range(count):
        print(checked(consumer.poll(60)).value().decode())
    consumer.close()


def checked(record: Message | None) -> Message:
    if record is None:
        raise TimeoutError("no record has arrived")
    if record.error():
        raise KafkaException(record.error())
    return record


{"work": work, "write": write, "read": read}[sys.argv[1]](sys.argv[2])
