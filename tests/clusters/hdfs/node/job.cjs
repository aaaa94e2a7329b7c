// A job with the package webhdfs, which follows the NameNode's redirects to the DataNodes.
const { createHash } = require("node:crypto");
const { once } = require("node:events");
const { createInterface } = require("node:readline");
const { PassThrough } = require("node:stream");
const { setTimeout: sleep } = require("node:timers/promises");
const { promisify } = require("node:util");
const webhdfs = require("webhdfs");

const clients = [process.env.ADDRESS, process.env.SECOND_ADDRESS].map((address) => {
  const [host, port] = address.split(":");
  return webhdfs.createClient({ host, port, user: "root" });
});

// A client knows only one NameNode, so the job itself looks for the active one.
async function call(method, ...parameters) {
  for (let attempt = 1; ; attempt++) {
    try {
      return await promisify(clients[0][method]).apply(clients[0], parameters);
    } catch (error) {
      if (attempt === 40) throw error;
      console.error(error.message);
      clients.reverse();
      await sleep(500);
    }
  }
}

async function work(file) {
  const folder = `${file}.d`;
  const [draft, report] = [`${folder}/draft`, `${folder}/report`];
  await call("mkdir", folder);
  await call("writeFile", draft, Buffer.alloc(2_500_000, "0123456789"));
  await call("appendFile", draft, "the end", {});
  await call("rename", draft, report);
  for (const status of await call("readdir", folder)) console.log(status.pathSuffix, status.length);
  console.log(createHash("sha256").update(await call("readFile", report)).digest("hex"));
  await call("rmdir", folder, true);
}

async function write(file) {
  for await (const line of createInterface({ input: process.stdin })) {
    await call("appendFile", file, `${line}\n`, {});
    console.log(line);
  }
}

async function stream(file) {
  await call("stat", file);
  const upload = process.stdin.pipe(new PassThrough()).pipe(clients[0].createWriteStream(file, true));
  process.stdin.pipe(process.stdout);
  await once(upload, "finish");
}

async function read(file) {
  await call("stat", file);
  process.stdout.write(await call("readFile", file));
}

({ work, write, stream, read })[process.argv[2]](`/jobs/${process.argv[3]}`);
