"""The commands of Kafka's server, its tools and the jobs."""

from pathlib import Path

import install
from store import Client

HERE = Path(__file__).parent
_REQUIREMENTS = HERE / "python/requirements.txt"

CLIENTS = [
    Client("java", lambda: install.java_job("kafka-java", HERE / "java/pom.xml", HERE / "java/Job.java")),
    Client("confluent", lambda: python("with_confluent.py")),
    Client("kafka-python", lambda: python("with_kafka_python.py")),
    Client("kafkajs", lambda: install.node_job("kafka-node", HERE / "node/job.cjs")),
    Client("franz-go", lambda: install.go_job("kafka-go", HERE / "go")),
]


def java(*words: str) -> list[str]:
    options = [*install.JVM_OPTIONS, "-Xmx384m", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]
    return ["java", *options, "-cp", f"{jars()}/*", *words]


def python(file: str) -> list[str]:
    return install.python_job("kafka-python", _REQUIREMENTS, HERE / "python" / file)


def jars() -> Path:
    return install.maven("kafka-server", HERE / "pom.xml")


def python_packages() -> Path:
    return install.pip("kafka-python", _REQUIREMENTS)
