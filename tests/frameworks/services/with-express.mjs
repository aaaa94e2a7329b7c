// The shop in Express. It has its parsers on all routes, and prefers the body to the query.
import { appendFileSync } from "node:fs";
import { createRequire } from "node:module";

// Unlike `import`, this looks in NODE_PATH.
const require = createRequire(import.meta.url);
const express = require("express");
const multer = require("multer");

function write(id) {
  const order = Number(id);
  if (!Number.isInteger(order)) throw new Error("no such order");
  appendFileSync(process.env.WRITTEN, `order/${order}\n`);
}

const writing = (ids) => (request, response) => {
  ids(request).forEach(write);
  response.send("ok");
};
const field = writing(({ body, query }) => [body && "id" in body ? body.id : query.id]);
const inPath = writing(({ params }) => [params.id]);
const paid = (calls) => calls.filter((call) => call.method === "order.pay").map((call) => call.params.id);

express()
  .use(express.json(), express.urlencoded({ extended: true }), multer().none())
  .post("/orders/batch", writing(({ body }) => body.orders.map((order) => order.id)))
  .post(["/orders/update", "/refunds"], field)
  .all("/order.php", field)
  .post("/rpc", writing(({ body }) => paid([body].flat())))
  .put("/orders/:id", inPath)
  .post("/orders/:id/quote", writing(() => []))
  .post("/orders/:id/:step", inPath)
  .listen(Number(process.env.PORT), "127.0.0.1");
