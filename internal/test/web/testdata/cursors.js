// The check of a feed whose sequence numbers pass 2^53, for Node.js. It replaces the network.
import assert from "node:assert/strict";
import { connect } from "./quern.js";

const numbers = [-1n, 0n, 1n, 2n, 2n ** 62n].map((n) => 2n ** 53n + n);
const event = (n) => `data:{"view":0,"cursor":"${n}@2030-01-01T00:00:00Z","entry":{"Seq":${n}}}\n\n`;
globalThis.fetch = async () => new Response(numbers.map((n) => event(n).repeat(2)).join(""));

const got = [];
await new Promise((resolve, onError) => {
  const stop = connect("http://127.0.0.1/api").follow("/Board/clicks", "ann", ({ Seq }) => {
    got.push(BigInt(Seq));
    if (Seq !== numbers.at(-1)) return;
    stop();
    resolve();
  }, { onError });
});
assert.deepEqual(got, numbers);
