// Adds a job of BullMQ for each line of its input, and prints the line when Redis has it.

import { createRequire } from "node:module";
import { createInterface } from "node:readline";

const require = createRequire(import.meta.url);
const { Queue } = require("bullmq");
const connection = { host: "127.0.0.1", port: Number(new URL(process.env.STORE).port) };

const queue = new Queue("jobs", { connection }).on("error", () => {});
for await (const line of createInterface({ input: process.stdin })) {
  await queue.add(line, {});
  console.log(line);
}
await queue.close();
