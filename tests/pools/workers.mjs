// Runs a JavaScript recipe in two tasks. recipes.py describes the commands.

import { createInterface } from "node:readline";
import { pathToFileURL } from "node:url";

const isDocumented = new Function("error", `return ${process.env.REFUSAL}`);
const isRefusal = (error) => isDocumented(error) && String(error.previousErrors ?? error).includes("stale");
let wanted = "";
let resume = () => {};

globalThis.reach = async (point) => {
  if (point === wanted) {
    console.log("paused");
    await new Promise((resolve) => (resume = resolve));
  }
};

const { pay, pool } = await import(pathToFileURL(process.argv[2]).href);
for await (const line of createInterface({ input: process.stdin })) {
  if (line === "resume") {
    resume();
    continue;
  }
  const [worker, order, amount, point] = line.split(" ");
  wanted = point;
  const work = worker === "unlocked" ? pool.query(line.slice(worker.length)) : pay(Number(order), Number(amount));
  work.then(
    () => console.log("done"),
    (error) => console.log(isRefusal(error) ? "refused" : `failed: ${JSON.stringify(String(error))}`),
  );
}
process.exit();
