// Uses everything that the module exports, and fails for a function or a method that has not returned. The argument
// is the URL of a site with boards.
import assert from "node:assert/strict";
import * as module from "./quern.js";

const found = new Set();
const succeeded = new Set();

// tracked returns an object's members, including the inherited ones, with functions that record their success.
function tracked(object, prefix) {
  const members = {};
  for (let o = object; o && ![Object.prototype, Error.prototype, Error].includes(o); o = Object.getPrototypeOf(o)) {
    for (const name of Object.getOwnPropertyNames(o).filter((name) => name !== "constructor")) {
      const member = object[name];
      members[name] = typeof member === "function" ? trackedFunction(member, object, prefix + name) : member;
    }
  }
  return members;
}

function trackedFunction(f, receiver, name) {
  found.add(name);
  const done = (result) => {
    succeeded.add(name);
    return result;
  };
  return new Proxy(f, {
    construct: (_, args) => done(new f(...args)),
    apply(_, __, args) {
      const result = f.apply(receiver, args);
      return result instanceof Promise ? result.then(done) : done(result);
    },
  });
}

// firstValues opens a watch or a feed, makes a change after its first value, and returns its first two values.
async function firstValues(open, change) {
  const values = [];
  let stop, changed;
  await new Promise((resolve, onError) => {
    stop = open((value) => {
      values.push(value);
      if (values.length === 1) changed = change();
      else resolve();
    }, { onError });
  });
  stop(); // otherwise Node.js would not exit
  await changed;
  return values;
}

const { connect, QuernError } = tracked(module, "");
const api = tracked(connect(process.argv[2], { headers: { User: "ann" } }), "Client.");
const add = (By, options) => api.call("/Board/Add", "ann", { By }, options);

assert.equal(await add(1, { idempotencyKey: "first" }), 1);
assert.equal(await add(1, { idempotencyKey: "first" }), 1);
assert.deepEqual(await api.attempt("/Board/Add", "ann", { By: 2 }), { reply: 3 });
assert.equal((await api.attempt("/Board/Add", "ann", { By: 99 })).refusal, "TOO_MANY");
assert.equal(await api.post("Board/Add?key=ann", { By: 3 }), 6);

const totals = await firstValues((onReply, options) => api.watch("/Board/Total", "ann", {}, onReply, options), () => add(4));
assert.deepEqual(totals, [6, 10]);
const entries = await firstValues((onEntry, options) => api.follow("/Board/clicks", "ann", onEntry, { ...options, after: 3 }), () => add(5));
assert.deepEqual(entries.map(({ Seq, Value }) => [Seq, Value]), [[4, 10], [5, 15]]);

await assert.rejects(add(99), (error) => error instanceof QuernError && error.refusal === "TOO_MANY");
tracked(QuernError, "QuernError.");
const error = tracked(new QuernError({ reason: "DENIED" }, 403), "QuernError.prototype.");
assert.deepEqual([error.message, error.outcome, error.status], ["DENIED", "not_done", 403]);

const unused = [...found].filter((name) => !succeeded.has(name));
assert.ok(unused.length === 0, `exports.js has no successful call of ${unused.join(", ")}`);
