import { readFileSync } from "node:fs";
import Redis from "ioredis";
import Redlock from "redlock";

const locks = new Redis("redis://127.0.0.1:6379");
const draw = readFileSync("token.lua", "utf8");
// @ts-expect-error The types of redlock 4 know only ioredis 4.
const redlock = new Redlock([locks]);

/**
 * @template T
 * @param {string} name
 * @param {(name: string, token: string) => Promise<T>} work
 */
export async function locked(name, work) {
  const lock = await redlock.acquire([name], 30_000);
  try {
    const token = String(await locks.eval(draw, 2, name, "fencing-token", String(lock.value)));
    return await work(name, token);
  } finally {
    await redlock.release(lock).catch(() => {});
  }
}
