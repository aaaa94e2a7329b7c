// A job with kafkajs. store.py describes the verbs.

const { randomUUID } = require("node:crypto");
const { createInterface } = require("node:readline");
const { Kafka, Partitioners } = require("kafkajs");

const RECORDS = 100;
const createPartitioner = Partitioners.DefaultPartitioner;
const kafka = new Kafka({
  brokers: [process.env.ADDRESS],
  logCreator: () => (entry) => console.error(JSON.stringify(entry.log)),
});

async function work(topic) {
  const producer = kafka.producer({ createPartitioner, transactionalId: topic, idempotent: true, maxInFlightRequests: 1 });
  await producer.connect();
  const aborted = await producer.transaction();
  await aborted.send({ topic, messages: [{ key: "aborted", value: "aborted" }] });
  await aborted.abort();
  const committed = await producer.transaction();
  // One at a time: if one broker refuses its part of a call, kafkajs also repeats the parts that are still in flight.
  for (let number = 1; number <= RECORDS; number++) {
    await committed.send({ topic, messages: [{ key: `key-${number}`, value: "x".repeat(100 * number) }] });
  }
  await committed.commit();
  await producer.disconnect();

  const records = await consume(topic, RECORDS);
  console.log(records.map(({ partition, message }) => `${partition} ${message.key} ${message.value.length}`).sort().join("\n"));
}

async function write(topic) {
  const producer = kafka.producer({ createPartitioner, idempotent: true, retry: { retries: 5 } });
  await producer.connect();
  for await (const line of createInterface({ input: process.stdin })) {
    await producer.send({ topic, messages: [{ key: line, value: line }] });
    console.log(line);
  }
  await producer.disconnect();
}

async function read(topic) {
  const admin = kafka.admin();
  await admin.connect();
  const count = (await admin.fetchTopicOffsets(topic)).reduce((sum, { high }) => sum + Number(high), 0);
  await admin.disconnect();
  for (const { message } of count ? await consume(topic, count) : []) {
    console.log(String(message.value));
  }
}

async function consume(topic, count) {
  const consumer = kafka.consumer({ groupId: randomUUID(), maxWaitTimeInMs: 500 });
  await consumer.connect();
  await consumer.subscribe({ topic, fromBeginning: true });
  const records = [];
  await new Promise((resolve, reject) => {
    consumer.run({ eachMessage: async (record) => records.push(record) === count && resolve() }).catch(reject);
  });
  await consumer.disconnect();
  return records;
}

({ work, write, read })[process.argv[2]](process.argv[3]);
