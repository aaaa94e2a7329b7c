import mysql from "mysql2/promise";
import { locked } from "./locks.mjs";

const pool = mysql.createPool({ uri: process.env.DATABASE_URL, connectionLimit: 8 });

/** @type {(order: number, amount: number) => Promise<void>} */
export const pay = (order, amount) => locked(`order/${order}`, async (name, token) => {
  const db = await pool.getConnection();
  try {
    await db.beginTransaction();
    await db.execute("SET fencegate = ON, @fencing_resource = ?, @fencing_token = ?", [name, token]);
    const [rows] = await db.execute("SELECT paid FROM orders WHERE id = ?", [order]);
    const [{ paid }] = /** @type {mysql.RowDataPacket[]} */ (rows);
    await db.execute("UPDATE orders SET paid = ? WHERE id = ?", [paid + amount, order]);
    await db.commit();
  } catch (error) {
    await db.rollback();
    throw error;
  } finally {
    db.release();
  }
});
