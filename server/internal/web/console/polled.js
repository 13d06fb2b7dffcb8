// The queries whose results the views show. A query runs again and again for as long as the page asks for it. It ends
// when the page is drawn without it, so a late reply has no place to land.
import { isDenied, isOutage } from "./api.js";

// These times are in milliseconds.
export const shortestPause = 2000;
const longestRetryPause = 30000;
const tick = 200;

// A query pauses this many times as long as it has taken, so that an open page cannot keep a large store busy.
const pauseFactor = 10;

const entries = new Map();

// polled returns the latest value or error of the query with the given ID; both are undefined at first. An outage keeps
// the value. read gets an AbortSignal and a function that shows a part of the first value, and show is called after each result.
// The option every replaces the pause between two reads, and timeout limits one read. A denied query is not repeated,
// unless it has the option awaitsRights, and the node knows the user.
/** @type {(id: any, read: Function, show: Function, options?: { every?: number, timeout?: number, awaitsRights?: boolean }) => any} */
export function polled(id, read, show, { every, timeout = 60000, awaitsRights } = {}) {
  const key = JSON.stringify(id);
  if (!entries.has(key)) entries.set(key, { result: {}, ended: -Infinity, took: 0 });
  const entry = Object.assign(entries.get(key), { read, show, every, timeout, awaitsRights, wanted: true });
  if (isDue(entry)) update(entry);
  return entry.result;
}

function isDue({ running, result, outage, ended, took, every, awaitsRights }) {
  if (running || ended === -Infinity) return !running;
  const pause = Math.max(shortestPause, pauseFactor * took);
  const wait = outage ? Math.min(every ?? pause, pause, longestRetryPause) : every ?? pause;
  const isFinal = isDenied(result.error) && !(awaitsRights && result.error.status === 403);
  return !isFinal && performance.now() >= ended + wait;
}

async function update(entry) {
  const began = performance.now();
  const running = (entry.running = new AbortController());
  const timer = setTimeout(() => running.abort(new Error(`timeout after ${entry.timeout} ms`)), entry.timeout);
  const isFirst = entry.result.value === undefined;
  const partial = (value) => {
    if (entry.running !== running || !isFirst) return;
    entry.result = { value };
    entry.show();
  };
  const result = await entry.read(running.signal, partial).then((value) => ({ value }), (error) => ({ error }));
  clearTimeout(timer);
  if (entry.running !== running) return;
  const keeps = result.error && isOutage(result.error);
  entry.outage = keeps && { since: entry.outage?.since ?? Date.now(), error: result.error };
  if (!keeps || entry.result.value === undefined) entry.result = result;
  Object.assign(entry, { running: undefined, ended: performance.now(), took: performance.now() - began });
  entry.show();
}

function stop(entry) {
  entry.running?.abort();
  Object.assign(entry, { running: undefined, ended: -Infinity });
}

setInterval(() => document.hidden || [...entries.values()].filter(isDue).forEach(update), tick);

// sweep ends the queries that nobody has asked for since the last sweep.
export function sweep() {
  for (const [key, entry] of entries) {
    if (!entry.wanted) {
      stop(entry);
      entries.delete(key);
    }
    entry.wanted = false;
  }
}

// expire makes all queries due, but keeps their results meanwhile.
export const expire = () => entries.forEach(stop);

// forget also discards the results.
export function forget() {
  expire();
  entries.clear();
}

// outage returns the fields since and error of the oldest outage that any query has, if there is one.
export const outage = () => [...entries.values()].map((entry) => entry.outage).filter(Boolean).sort((a, b) => a.since - b.since)[0];
