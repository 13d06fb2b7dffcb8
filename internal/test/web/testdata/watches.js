// The checks of watches that fail or are equal, for Node.js. They replace the network.
import assert from "node:assert/strict";
import { connect } from "./quern.js";

const until = async (holds) => {
  while (!holds()) await new Promise((resolve) => setTimeout(resolve, 5));
};

const replies = { a: ["A"] }; // the other keys are refused
const requests = [];
globalThis.fetch = async (_, { body, headers, signal }) => {
  const keys = JSON.parse(body).views.map(({ path }) => new URL(path, "http://127.0.0.1").searchParams.get("key"));
  requests.push(keys.join());
  const eventOf = (key) => (replies[key] ? { reply: [headers.user, ...replies[key]] } : { failure: { reason: "REFUSED", retry: false } });
  return new Response(new ReadableStream({
    start(stream) {
      const send = (text) => stream.enqueue(new TextEncoder().encode(`${text}\n\n`));
      keys.forEach((key, view) => send(`data: ${JSON.stringify({ view, ...eventOf(key) })}`));
      if (!keys.some((key) => replies[key])) return stream.close();
      const began = Date.now();
      const timer = setInterval(() => send(`: pulse ${Date.now() - began}`), 100);
      signal.addEventListener("abort", () => stream.close(clearInterval(timer)));
    },
  }));
};

const relative = connect("/api"); // as on a server that renders a page
assert.throws(() => relative.watch("/Card/Title", "a", {}, () => {}), TypeError);

let status;
const headers = { user: "ann" };
const api = connect("http://127.0.0.1/api", { headers, onStatus: (next) => (status = next) });
const stops = [];
function watch(key) {
  const seen = [];
  stops.push(api.watch("/Card/Title", key, {}, (reply) => seen.push(reply.splice(0).join()), { onError: ({ reason }) => seen.push(reason) }));
  return seen;
}

// Equal watches share a view, but not the objects of its replies. One that stops leaves the others.
const equal = Array.from({ length: 300 }, () => watch("a"));
await until(() => equal[299].length > 0);
stops[0]();
equal.push(watch("a"));
await until(() => equal[300].length > 0);
assert.deepEqual(new Set(equal.flat()), new Set(["ann,A"]));
assert.deepEqual(new Set(requests), new Set(["a"]));

// A failed watch reports its error once, retries alone, and recovers. A feed ends.
const missing = watch("b");
await new Promise((onError) => api.follow("/Card/edits", "feed", assert.fail, { onError }));
await until(() => requests.filter((keys) => keys === "b").length >= 2);
replies.b = ["B"];
await until(() => requests.at(-1) === "a,b" && status === "live");
assert.deepEqual(missing, ["REFUSED", "ann,B"]);

// The next user gets no reply of the previous one.
headers.user = "bob";
const next = watch("a");
await until(() => next.length > 0);
assert.deepEqual([next, equal[0], equal[1]], [["bob,A"], ["ann,A"], ["ann,A", "bob,A"]]);

const failed = watch("c");
await until(() => failed.length > 0);
for (const stop of stops) stop(); // or the process would not end
