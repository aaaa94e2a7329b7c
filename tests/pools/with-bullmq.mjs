// A worker or a producer of BullMQ. queues.py describes them.

import { createRequire } from "node:module";
import { createInterface } from "node:readline";

const require = createRequire(import.meta.url);
const { Queue, Worker } = require("bullmq");
const Redis = require("ioredis");
const connection = { host: "127.0.0.1", port: Number(process.env.PORT) };

if (process.argv[2] === "work") {
  const store = new Redis(connection);
  new Worker("jobs", (job) => store.rpush("done", job.name), { connection }).on("error", console.error);
} else {
  const queue = new Queue("jobs", { connection });
  for await (const line of createInterface({ input: process.stdin })) await queue.add(line, {});
}
