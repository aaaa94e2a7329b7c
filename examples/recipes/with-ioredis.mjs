import Redis from "ioredis";
import { locked } from "./locks.mjs";

const store = new Redis("redis://127.0.0.1:6380");

/** @type {(token: string, command: string, ...words: (string | number)[]) => Promise<unknown>} */
async function fenced(token, command, ...words) {
  const replies = await store.multi().call("FENCE", token).call(command, ...words).exec();
  if (!replies) throw new Error("Redis has discarded the transaction");
  const [error, reply] = replies[1];
  if (error) throw error;
  return reply;
}

/** @type {(order: number, amount: number) => Promise<void>} */
export const pay = (order, amount) => locked(`order/${order}`, async (name, token) => {
  const paid = await fenced(token, "GET", `orders:${order}`);
  await fenced(token, "SET", `orders:${order}`, Number(paid) + amount);
});
