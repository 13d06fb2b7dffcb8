// The checks of refusals that have a status, for Node.js. The argument is the URL of a site with tills.
import assert from "node:assert/strict";

for (const module of ["./quern.js", "./released/quern.js"]) {
  const api = (await import(module)).connect(process.argv[2]);
  const failure = (call) => call.then(assert.fail, ({ status, refusal, message, outcome, details }) => [status, refusal, message, outcome, details]);
  const pay = () => failure(api.call("/Till/Pay", "a", 5));
  for (const got of [await pay(), ...(await Promise.all([pay(), pay()])), await failure(api.post("/own", 5))]) {
    assert.deepEqual(got, [402, "NO_CREDIT", "top up", "not_done", { missing: "5" }]);
  }
  assert.deepEqual(await api.attempt("/Till/Peek", "a", {}), { refusal: "NO_SUCH", message: "NO_SUCH", details: {} });
}

// A refusal with a delay is not retried. It is not stored either, so it says nothing about an attempt that was lost.
const api = (await import("./quern.js")).connect(process.argv[2]);
const month = 31 * 86_400_000;
const wait = (ms) => api.call("/Till/Pay", "a", -ms);
for (const [call, retryAfter] of [[() => wait(1), 1000], [() => Promise.all([wait(month), wait(month)]), month], [() => api.post("/own", -1), 1000]]) {
  await assert.rejects(call, { status: 429, refusal: "NO_CREDIT", outcome: "not_done", retryAfter, details: {} });
}
assert.deepEqual(await api.attempt("/Till/Pay", "a", -1), { refusal: "NO_CREDIT", message: "wait", details: {}, retryAfter: 1000 });
const { fetch } = globalThis;
globalThis.fetch = async () => {
  globalThis.fetch = fetch;
  throw new Error("the connection is lost");
};
await assert.rejects(api.attempt("/Till/Pay", "a", -1), { refusal: "NO_CREDIT", outcome: "unknown", retryAfter: 1000 });
