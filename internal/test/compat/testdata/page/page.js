// This program uses the JavaScript module as a page of the last release does. Its arguments are the module's
// directory and a node's URL.
import assert from "node:assert/strict";

const [key, url] = process.argv.slice(2);
const { connect, QuernError } = await import(`./${key}/quern.js`);
const statuses = [];
const api = connect(url, { headers: { "X-Page": key }, timeout: 30_000, parse: JSON.parse, onStatus: (status) => statuses.push(status) });

// A call with an idempotency key runs once.
for (let i = 0; i < 2; i++) {
  assert.equal(await api.call("/Ledger/Add", key, { Cents: 5 }, { idempotencyKey: "first", signal: AbortSignal.timeout(30_000) }), 5);
}
assert.deepEqual(await api.attempt("/Ledger/Add", key, { Cents: 1 }), { reply: 6 });
assert.equal(await api.post(`/Ledger/Add?key=${key}`, { Cents: 1 }), 7);

const refused = await api.attempt("/Notebook/Note", "closed", "text");
assert.equal(refused.refusal, "CLOSED");
const error = await api.call("/Notebook/Note", "closed", "text").catch((error) => error);
assert.ok(error instanceof QuernError);
assert.deepEqual([error.reason, error.refusal, error.outcome, error.status], ["REFUSED", "CLOSED", "not_done", 400]);

await new Promise((done, onError) => {
  let added = false;
  const stop = api.watch("/Ledger/Get", key, {}, ({ Cents }) => {
    if (Cents === 10) return done(stop());
    if (!added) api.call("/Ledger/Add", key, { Cents: 3 }).catch(onError);
    added = true;
  }, { onError });
});

// follow returns the first entry after a position.
const follow = (after) => new Promise((done, onError) => {
  const stop = api.follow("/Gazette/issues", key, (entry) => done(entry, stop()), { after, onError });
});
await api.call("/Gazette/Publish", key, "a");
await api.call("/Gazette/Publish", key, "b");
const first = await follow();
assert.equal(first.Value, "a");
assert.equal((await follow(first)).Value, "b");
assert.equal((await follow(first.Seq)).Value, "b");
await assert.rejects(follow(first.Seq + 99), { reason: "CURSOR_AHEAD" });
assert.ok(statuses.includes("live"), `the statuses were ${statuses}`);
