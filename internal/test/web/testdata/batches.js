// The checks of the module's batches, for Node.js. The arguments are the URLs of two sites with boards, of
// which only the first takes batches.
import assert from "node:assert/strict";
import { connect } from "./quern.js";

const [batching, plain] = process.argv.slice(2);
const network = globalThis.fetch;
let now = 0;
Date.now = () => now;
process.on("warning", assert.fail);

// Each check gets the requests in sent. It may replace the response to a batch, or to a single call.
let sent, onBatch, onSingle;
globalThis.fetch = (url, options) => {
  const isBatch = options.headers["content-type"] !== "application/json";
  sent.push(isBatch ? JSON.parse(options.body).length : "alone");
  return (isBatch ? onBatch : onSingle)(url, options);
};

let users = 0;
async function check(name, run, base = batching) {
  sent = [];
  onBatch = onSingle = network;
  const user = `user${users++}`;
  const headers = { User: user };
  const api = connect(base, { headers });
  const add = (By = 1, options) => api.call("/Board/Add", user, { By }, options);
  const total = () => api.call("/Board/Total", user, {});
  try {
    await run({ api, user, headers, add, total });
  } catch (error) {
    console.error(name);
    throw error;
  }
}

const times = (n, f) => Promise.all(Array.from({ length: n }, () => f()));
const failure = (promise) => promise.then(assert.fail, ({ reason, outcome, status }) => `${reason} ${outcome} ${status}`);
const lines = (body) => new Response(body, { headers: { "Content-Type": "application/x-ndjson" } });
const denied = async () => new Response(`{"reason":"DENIED","outcome":"not_done","retry":false}`, { status: 403 });

await check("the calls of one turn share a request for each method", async ({ api, user, add, total }) => {
  const late = async () => (await null, await null, add());
  const [replies] = await Promise.all([times(3, add), late(), times(2, total)]);
  assert.equal(new Set(replies).size, 3);
  assert.deepEqual(await Promise.all([api.attempt("/Board/Add", user, { By: 200 }), failure(api.call("/Board/Add", "other", {}))]),
    [{ refusal: "TOO_MANY", message: "TOO_MANY", details: {} }, "DENIED not_done 403"]);
  assert.equal(await total(), 4);
  assert.deepEqual(sent, [4, 2, 2, "alone"]);
});

await check("two logins share no batch", async ({ headers, add }) => {
  const own = times(2, add);
  headers.User = "other";
  assert.deepEqual(await times(2, () => failure(add())), ["DENIED not_done 403", "DENIED not_done 403"]);
  assert.deepEqual((await own).sort(), [1, 2]);
});

await check("batches keep to the limits", async ({ api, total }) => {
  await times(258, total);
  await Promise.all([25_000, 25_000, 25_000, 70_000].map((size) => failure(api.call("/Board/Total", "x".repeat(size), {}))));
  assert.deepEqual(sent, [256, 2, "alone", 2, "alone"]);
});

await check("some calls go alone", async ({ api, user, add }) => {
  await times(2, () => failure(add(1, { idempotencyKey: "é" })));
  await times(2, () => api.call("/Board/Total", "\ufffd", {}));
  await times(2, () => api.post(`Board/Total?key=${user}`, {}));
  const unbatched = connect(batching, { batch: false });
  assert.deepEqual(await times(2, () => unbatched.call("/Board/Total", user, {})), [0, 0]);
  assert.deepEqual(sent, Array(8).fill("alone"));
});

await check("a site without batches is asked again less and less often", async ({ add, total }) => {
  for (const wait of [0, 999, 1, 3999, 1]) {
    now += wait;
    await times(2, add);
  }
  assert.equal(sent.join(" ").replaceAll("alone alone", "-"), "2 - - 2 - - 2 -");
  assert.equal(await total(), 10);
}, plain);

for (const [name, spoil] of Object.entries({
  "a lost response": () => Promise.reject(new TypeError("lost")),
  "a response that is cut off": (text) => lines(text.slice(0, -2)),
  "a response that is damaged": () => lines("{\n"),
  "a proxy's timeout": () => new Response("timeout", { status: 504 }),
  "a proxy's page": () => new Response("<h1>Welcome</h1>"),
})) {
  await check(`after ${name}, each call is applied once`, async ({ add, total }) => {
    onBatch = async (...args) => spoil(await (await network(...args)).text());
    assert.deepEqual((await times(3, add)).sort(), [1, 2, 3]);
    assert.equal(await total(), 3);
  });
  await check(`after ${name}, the outcome stays unknown`, async ({ add }) => {
    onBatch = async () => spoil("{}\n");
    onSingle = denied;
    assert.deepEqual(await times(2, () => failure(add())), ["DENIED unknown 403", "DENIED unknown 403"]);
  });
}

await check("a batch that is not found has not run", async ({ add }) => {
  onBatch = async () => new Response("not found", { status: 404 });
  onSingle = denied;
  assert.deepEqual(await times(2, () => failure(add())), ["DENIED not_done 403", "DENIED not_done 403"]);
});

await check("a busy node keeps getting batches", async ({ add }) => {
  onBatch = async () => new Response(`{"reason":"OVERLOADED","outcome":"not_done","retry":true}`, { status: 429 });
  await times(2, add);
  await times(2, add);
  assert.deepEqual(sent, [2, "alone", "alone", 2, "alone", "alone"]);
});

await check("each result is read like a response", async ({ add }) => {
  onBatch = async () => lines([
    `{"call":3,"status":200,"body":{"N":18446744073709551615,"body":"é"}}`,
    `{"call":0,"status":429,"text":"slow down,\\"body\\":"}`,
    `{"call":1,"status":403,"text":"no"}`,
    `{"call":2,"status":307,"headers":{"Location":"/elsewhere"},"text":""}\n`,
  ].join("\n"));
  onSingle = async () => new Response("7");
  assert.deepEqual(await Promise.all([add(), failure(add()), add(), add()]), [7, " not_done 403", 7, { N: 18446744073709551615n, body: "é" }]);
  assert.deepEqual(sent, [4, "alone", "alone"]);
});

await check("a call waits for no other, and an aborted one leaves its batch", async ({ add }) => {
  const connections = [];
  onBatch = async (_, { signal }) => {
    connections.push(signal);
    return lines(new ReadableStream({
      start(stream) {
        stream.enqueue(new TextEncoder().encode(`{"call":0,"status":200,"body":${connections.length - 1}}\n`));
        signal.onabort = () => stream.error(signal.reason);
      },
    }));
  };
  const [early, one, many] = [new AbortController(), new AbortController(), new AbortController()];
  const unsent = failure(add(1, early));
  const [fast, slow, aborted, others] = [add(), add(), failure(add(1, one)), times(20, () => failure(add(1, many)))];
  early.abort();
  assert.equal(await fast, 0);
  one.abort();
  assert.equal(await aborted, "UNREACHABLE unknown 0");
  assert.equal(await slow, 1);
  assert.deepEqual(connections.map(({ aborted }) => aborted), [true, false]);
  many.abort();
  await Promise.all([unsent, others]);
  assert.equal(connections[1].aborted, true);
  assert.deepEqual(sent, [23, 21]);
});

await check("a call that has left a batch because of another is applied once", async ({ add, total }) => {
  const one = new AbortController();
  onBatch = async (...args) => {
    await (await network(...args)).text();
    onBatch = network;
    one.abort();
    throw one.signal.reason;
  };
  await Promise.all([failure(add(1, one)), add(), add()]);
  assert.deepEqual(sent, [3, 2]);
  assert.equal(await total(), 3);
});

await check("a call in a batch needs no URL, headers or signal of its own", async ({ add }) => {
  const originals = { URL, Headers, AbortController };
  let made = 0;
  for (const [name, type] of Object.entries(originals)) {
    globalThis[name] = new Proxy(type, { construct: (_, args) => (made++, new type(...args)) });
  }
  await times(50, add);
  Object.assign(globalThis, originals);
  assert.deepEqual(sent, [50]);
  assert.ok(made < 25, `50 calls have made ${made} such objects`);
});

await check("a timeout ends the calls of a batch", async ({ user, headers }) => {
  onBatch = (_, { signal }) => new Promise((_, reject) => signal.addEventListener("abort", () => reject(signal.reason)));
  const hasty = connect(batching, { headers, timeout: 20 });
  const outcomes = await times(2, () => hasty.call("/Board/Add", user, { By: 1 }).then(assert.fail, ({ outcome }) => outcome));
  assert.deepEqual(outcomes, ["unknown", "unknown"]);
});

await check("invalid arguments fail before anything is sent", async ({ api, user, headers, add }) => {
  await add();
  await assert.rejects(api.call(undefined, user, {}), TypeError);
  await assert.rejects(add(1, { idempotencyKey: "a\nb" }), TypeError);
  await assert.rejects(connect("localhost:7412").call("/Board/Add", user, {}), TypeError);
  headers.User = "a\nb";
  await assert.rejects(add(), TypeError);
  assert.deepEqual(sent, ["alone"]);
});
