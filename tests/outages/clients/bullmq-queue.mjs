// With `work`, a worker of BullMQ. With `add`, a producer that adds a job for each line of its input.
// A job lasts while the file `keep-busy` exists.

import { existsSync } from "node:fs";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";

const load = createRequire(import.meta.url);
const bullmq = load("bullmq");
const Redis = load("ioredis");
const connection = { url: process.env.URL };

if (process.argv[2] === "add") {
  for await (const id of createInterface({ input: process.stdin })) {
    const queue = new bullmq.Queue("jobs", { connection });
    await queue.add(id, {});
    await queue.close();
  }
} else {
  const store = new Redis(connection.url).on("error", console.error);
  const write = async (job) => {
    console.log(`begun|${job.name}`);
    while (existsSync("keep-busy")) await setTimeout(50);
    return store.rpush("writes", job.name);
  };
  const worker = new bullmq.Worker("jobs", write, { connection });
  worker.on("completed", (job) => console.log(`done|${job.name}`));
  worker.on("failed", (job, error) => console.log(`done|${job.name}|${error.name}|${error.message}`));
  worker.on("error", console.error);
  process.on("SIGTERM", () => worker.close().then(() => process.exit()));
}
