import pg from "pg";
import { locked } from "./locks.mjs";

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL, max: 8, idleTimeoutMillis: 600_000 });
pool.on("error", console.error); // An idle connection has ended, as in a restart.
pool.on("connect", (db) => db.on("error", () => {})); // One in use fails at its next query.
const FENCE = "SELECT set_config('fencegate.resource', $1, true), fencegate.set_config('fencegate.token', $2, true)";

/** @type {(order: number, amount: number) => Promise<void>} */
export const pay = (order, amount) => locked(`order/${order}`, async (name, token) => {
  const db = await pool.connect();
  try {
    await db.query("BEGIN");
    await db.query(FENCE, [name, token]);
    const { rows } = await db.query("SELECT paid FROM orders WHERE id = $1", [order]);
    await db.query("UPDATE orders SET paid = $1 WHERE id = $2", [rows[0].paid + amount, order]);
    await db.query("COMMIT");
  } catch (error) {
    await db.query("ROLLBACK");
    throw error;
  } finally {
    db.release();
  }
});
