// A job with @opensearch-project/opensearch. ../store.py describes the verbs.

const { createInterface } = require("node:readline");
const { Client } = require("@opensearch-project/opensearch");

const [verb, index] = process.argv.slice(2);
const node = `http://${process.env.ADDRESS}`;
const client = new Client({ node, sniffOnStart: true, sniffOnConnectionFault: true, requestTimeout: 120000 });

async function work() {
  const body = Array.from({ length: 200 }, (_, n) => [{ index: { _id: n } }, { total: n }]).flat();
  console.log((await client.bulk({ index, body })).body.errors);
  console.log((await client.update({ index, id: "3", body: { doc: { total: 1000 } } })).body.result);
  console.log((await client.delete({ index, id: "5", refresh: true })).body.result);
  for await (const order of client.helpers.scrollDocuments({ index, size: 50, body: { sort: "total" } })) console.log(order);
}

async function write() {
  for await (const id of createInterface({ input: process.stdin })) {
    await client.index({ index, id, body: { total: 1 } });
    console.log(id);
  }
}

async function read() {
  await client.indices.refresh({ index });
  for (const hit of (await client.search({ index, size: 10000 })).body.hits.hits) console.log(hit._id);
}

new Promise((resolve) => client.once("sniff", resolve)).then({ work, write, read }[verb]).then(() => client.close());
