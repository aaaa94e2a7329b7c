// ../drivers.py describes this program.

import { createRequire } from "node:module";

const require = createRequire(import.meta.url);
const [variant, url, fence, update, resource] = process.argv.slice(2);
const [store] = url.split(":");
const withMarks = fence.replace(/\$\d/g, "?");

// Each connects, and returns a function that runs one transaction.
const drivers = {
  postgres() {
    const sql = require("postgres").default(url, { max: 1, target_session_attrs: "primary" });
    return (values) => sql.begin((db) => db.unsafe(fence, values, { prepare: true }).then(() => db.unsafe(update)));
  },
  knex() {
    const knex = require("knex")({ client: store === "mysql" ? "mysql2" : "pg", connection: url });
    return (values) => knex.transaction((db) => db.raw(withMarks, values).then(() => db.raw(update)));
  },
  async sequelize() {
    const db = new (require("sequelize"))(url, { logging: false });
    await db.authenticate();
    return (replacements) => db.transaction(async (transaction) => {
      await db.query(withMarks, { replacements, transaction });
      await db.query(update, { transaction });
    });
  },
  async typeorm() {
    const source = await new (require("typeorm").DataSource)({ type: store, url }).initialize();
    return (values) => source.transaction((db) => db.query(fence, values).then(() => db.query(update)));
  },
  mariadb() {
    const pool = require("mariadb").createPool(url.replace("mysql", "mariadb"));
    return async (values) => {
      const db = await pool.getConnection();
      try {
        await db.beginTransaction();
        await db.execute(fence, values);
        await db.query(update);
        await db.commit();
      } finally {
        await db.release();
      }
    };
  },
};

const pay = await drivers[variant]();
for (const token of ["34", "33", "35"]) {
  console.log(await pay([resource, token]).then(() => "done", (error) => JSON.stringify(error.message)));
}
process.exit();
