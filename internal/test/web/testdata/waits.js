// The checks of the module's timeouts, for Node.js. They replace the network and the timers.
import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { connect } from "./quern.js";

let now = 0;
const timers = new Set();
globalThis.setTimeout = (run, delay) => {
  const timer = { run, due: now + delay };
  timers.add(timer);
  return timer;
};
globalThis.clearTimeout = (timer) => timers.delete(timer);

let requests;
globalThis.fetch = async (url, { signal }) => new Response(new ReadableStream({
  start(stream) {
    const write = (text) => signal.aborted || stream.enqueue(new TextEncoder().encode(text));
    requests.push({ url, signal, write, close: () => stream.close() });
    signal.addEventListener("abort", () => stream.error(signal.reason));
  },
}), { headers: { "Content-Type": "application/x-ndjson" } });

async function pass(seconds, { pulse } = {}) {
  for (let second = 1; second <= seconds; second++) {
    await new Promise(setImmediate);
    now += 1000;
    if (pulse && second % 10 === 0) requests.at(-1).write("\n");
    for (const timer of timers) if (timer.due <= now && timers.delete(timer)) timer.run();
  }
  await new Promise(setImmediate);
}

function begin(count, options, callOptions) {
  requests = [];
  const api = connect("http://localhost/", options);
  return Promise.all(Array.from({ length: count }, () => api.call("/Tray/Take", "a", {}, callOptions).catch(({ outcome }) => outcome)));
}

function answer(request, count) {
  for (let call = 0; call < count; call++) request.write(`{"call":${call},"status":200,"body":"hello"}\n`);
  request.close();
}

for (const count of [1, 2]) {
  const all = (value) => Array(count).fill(value);

  // A call with a pulse waits in one request for as long as it takes.
  let replies = begin(count);
  await pass(200, { pulse: true });
  assert.equal(requests.length, 1);
  assert.match(String(requests[0].url), /pulse=1/);
  answer(requests[0], count);
  assert.deepEqual(await replies, all("hello"));

  // A timeout that the program has chosen holds.
  replies = begin(count, { timeout: 25_000 });
  await pass(26, { pulse: true });
  assert.ok(requests[0].signal.aborted);
  assert.deepEqual(await replies, all("unknown"));

  // Without a pulse, the call is repeated, and fails after a minute.
  replies = begin(count);
  await pass(32);
  assert.equal(requests.length, 1 + count);
  await pass(29);
  assert.deepEqual(await replies, all("unknown"));
}

// Each attempt waits longer, so that a call also ends if a proxy holds back its pulse.
const { signal } = new AbortController();
const replies = begin(1, {}, { signal });
await pass(85);
assert.equal(requests.length, 2);
answer(requests[1], 1);
assert.deepEqual(await replies, ["hello"]);

// A call waits for as long as the limit of its route asks, also after a batch, and fails at once if it lacks the time.
function refuse(request, count, seconds) {
  const body = { reason: "OVERLOADED", outcome: "not_done", retry: true };
  for (let call = 0; call < count; call++) request.write(`${JSON.stringify({ call, status: 429, headers: { "Retry-After": `${seconds}` }, body })}\n`);
  request.close();
}
for (const count of [1, 2]) {
  const limited = begin(count);
  await pass(1);
  refuse(requests[0], count, 20);
  await pass(19);
  assert.equal(requests.length, 1);
  await pass(3);
  assert.equal(requests.length, 1 + count);
  for (const request of requests.slice(1)) answer(request, 1);
  assert.deepEqual(await limited, Array(count).fill("hello"));
}
const hopeless = connect("http://localhost/").call("/Tray/Take", "a", {});
await pass(1);
refuse(requests.at(-1), 1, 600);
await assert.rejects(hopeless, { status: 429, outcome: "not_done", retryAfter: 600_000 });

assert.equal(getEventListeners(signal, "abort").length, 0);
assert.equal(timers.size, 0, "a timer would keep Node.js from exiting");
