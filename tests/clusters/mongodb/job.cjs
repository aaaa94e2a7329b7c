// A job with the package mongodb. ../store.py describes the verbs.

const { createInterface } = require("node:readline");
const { MongoClient } = require("mongodb");

const [verb, name] = process.argv.slice(2);
const client = new MongoClient(`mongodb://${process.env.ADDRESS}/?${process.env.OPTIONS}`);
const orders = client.db("shop").collection(name);

async function work() {
  await orders.createIndex("customer");
  await orders.insertMany(Array.from({ length: 500 }, (_, n) => ({ _id: n, customer: n % 7, total: n })));
  console.log((await orders.updateMany({ customer: 3 }, { $inc: { total: 1000 } })).modifiedCount);
  await client.withSession(async (session) => {
    await session.withTransaction(() => orders.deleteMany({ customer: 5 }, { session }));
    for await (const order of orders.find({}, { session, sort: "_id", batchSize: 50, readPreference: "secondary" })) {
      console.log(JSON.stringify(order));
    }
  });
}

async function write() {
  for await (const record of createInterface({ input: process.stdin })) {
    // The driver doesn't retry if its monitor has noticed the primary's death first.
    const store = () => orders.replaceOne({ _id: record }, { record }, { upsert: true });
    await store().catch(store);
    console.log(record);
  }
}

async function read() {
  for await (const { record } of orders.find()) console.log(record);
}

client.connect().then({ work, write, read }[verb]).then(() => client.close());
