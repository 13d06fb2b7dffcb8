// A cache for the queries that views repeat in the background, such as the count of a workflow's runs.
import { isDenied } from "./api.js";

// These times are in milliseconds.
const shortestPause = 3000;
const timeout = 60000;
const kept = 60000; // after a result was due to be read again

// A query pauses this many times as long as it has taken, so that an open page cannot keep a large store busy.
const pauseFactor = 10;

const entries = new Map();

// polled returns the latest value or error of the query with the given ID; both are undefined at first. If the query is
// due, polled starts read with an AbortSignal, and calls show once it has ended. A denied query is not repeated.
export function polled(id, read, show) {
  for (const [other, { due }] of entries) {
    if (performance.now() > due + kept) entries.delete(other);
  }
  const key = JSON.stringify(id);
  if (!entries.has(key)) entries.set(key, { due: 0, result: {} });
  const entry = entries.get(key);
  if (performance.now() >= entry.due) update(entry, read).then(show);
  return entry.result;
}

async function update(entry, read) {
  const began = performance.now();
  entry.due = Infinity;
  try {
    entry.result = { value: await read(AbortSignal.timeout(timeout)) };
  } catch (error) {
    entry.result = { error };
    if (isDenied(error)) return;
  }
  entry.due = performance.now() + Math.max(shortestPause, pauseFactor * (performance.now() - began));
}

// forget discards all results, including those of the queries that are running.
export const forget = () => entries.clear();
