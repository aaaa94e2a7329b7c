import Redis from "ioredis";
import { locked } from "./locks.mjs";

const store = new Redis("redis://127.0.0.1:6380");

async function fenced(token, ...command) {
  const [, [error, reply]] = await store.multi().call("FENCE", token).call(...command).exec();
  if (error) throw error;
  return reply;
}

export const pay = (order, amount) => locked(`order/${order}`, async (name, token) => {
  const paid = await fenced(token, "GET", `orders:${order}`);
  await fenced(token, "SET", `orders:${order}`, Number(paid) + amount);
});
