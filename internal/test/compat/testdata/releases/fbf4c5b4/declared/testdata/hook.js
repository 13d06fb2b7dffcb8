// This program renders the guide's hook with React. It ends only if the hook has stopped all its watches.
import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { StrictMode, createElement } from "react";
import { create } from "react-test-renderer";

globalThis.location = new URL(process.argv[2]);
const { api, useWatch } = await import("./useWatch.ts");
setTimeout(() => assert.fail("a render is missing, or a watch is still open"), 120_000).unref();

let watches = 0;
const { watch } = api;
api.watch = (...args) => {
  watches++;
  return watch(...args);
};

const renders = new EventEmitter();
function View({ args }) {
  renders.emit("render", useWatch(...structuredClone(args)));
}
const root = create(null);
const next = async () => (await once(renders, "render"))[0];

// show returns the first result for the given arguments.
function show(...args) {
  const first = next();
  root.update(createElement(StrictMode, null, createElement(View, { args })));
  return first;
}

async function until(isDone) {
  while (!isDone(await next()));
}

assert.deepEqual(await show("/Account/Balance", "carl", {}), {});
await until(({ reply }) => reply === 0);
const before = watches;
await Promise.all([until(({ reply }) => reply === 7), api.call("/Account/Deposit", "carl", 7)]);
assert.equal((await show("/Account/Balance", "carl", {})).reply, 7);
assert.equal(watches, before, "an equal request has begun another watch");

assert.deepEqual(await show("/Account/Balance", "dora", {}), {}, "the reply of the previous key is shown");
await until(({ reply }) => reply === 0);

for (const Serial of [2n ** 60n, 2n ** 60n + 1n]) {
  assert.deepEqual(await show("/Depot/Echo", "a", { Serial }), {});
  await until(({ reply }) => reply?.Serial === Serial);
}

await show("/Depot/Echo", "a", { Misspelled: 1 });
await until(({ reply, error }) => reply === undefined && error?.reason);
assert.deepEqual(await show("/Account/Balance", "carl", {}), {}, "the error of the previous watch is shown");
await until(({ reply }) => reply === 7);
root.unmount();
