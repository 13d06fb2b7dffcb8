// The requests behind a list of grains: one page, and the totals. Either can take long, so neither is polled.
import { call } from "./api.js";
import { conditionOf, fieldsOf, requested } from "./conditions.js";
import { parse } from "./fields.js";

const shown = 50; // grains on a page
const largestPage = 5000;

// Latest runs the latest of a series of requests. Its state has the fields running, canceled, error and result.
class Latest {
  #request; // as JSON
  #controller;
  /** @type {any} */
  state = {};

  // want starts a request, unless it is the latest one. read yields ever more complete results.
  async want(request, read, show) {
    if (JSON.stringify(request) === this.#request) return;
    this.forget();
    if (!request) return;
    this.#request = JSON.stringify(request);
    this.#controller = new AbortController();
    const { signal } = this.#controller;
    this.state = { running: true };
    try {
      for await (const result of read(request, signal)) {
        if (signal.aborted) return;
        this.state = { running: true, result };
        show();
      }
      if (!signal.aborted) this.state = { result: this.state.result };
    } catch (error) {
      if (!signal.aborted) this.state = { error };
    }
    show();
  }

  cancel() {
    this.#controller?.abort();
    if (this.state.running) this.state = { canceled: true, result: this.state.result };
  }

  forget() {
    this.cancel();
    this.#request = undefined;
    this.state = {};
  }
}

export const page = new Latest();
export const totals = new Latest();

// byKey reads a page in the order of the keys. It needs only the right to read the keys that have the prefix.
async function* byKey({ after, ...request }, signal, most = shown) {
  let rows = [];
  do {
    const { keys, next } = await call("KeyService/List", { ...request, after, values: true, limit: most - rows.length }, signal);
    rows = [...rows, ...keys.map(({ key, grain }) => ({ key, state: parse(grain), value: [] }))];
    after = next;
    yield { rows, next: rows.length === most ? next : "" };
  } while (after && rows.length < most);
}

// statesByKey returns the complete page of byKey, without the grains that have no state.
export async function statesByKey(request, most, signal) {
  let last;
  for await (const partial of byKey(request, signal, most)) last = partial;
  return { ...last, rows: last.rows.filter(({ state }) => state) };
}

// byIndex reads a page in the order of an index. If few entries match, the node's pages are short or empty, so it
// asks for ever larger ones until the page is full.
async function* byIndex({ after, ...request }, signal) {
  const method = request.where.length > 0 ? "KeyService/FindWhere" : "KeyService/Find";
  let rows = [];
  for (let limit = shown; ; limit = Math.min(4 * limit, largestPage)) {
    const { grains, next } = await call(method, { ...request, after, limit }, signal);
    const taken = grains.slice(0, shown - rows.length);
    rows = [...rows, ...taken.map(({ key, state, value }) => ({ key, state: parse(state), value: [parse(value)].flat() }))];
    after = taken.length < grains.length ? taken.at(-1).cursor : next;
    yield { rows, next: rows.length === shown ? after : "" };
    if (!after || rows.length === shown) return;
  }
}

async function* count(request, signal) {
  const groups = (await call("KeyService/Total", request, signal)).totals;
  const all = (field) => groups.reduce((total, group) => total + BigInt(group[field]), 0n);
  const isFloat = groups.some(({ floatSum }) => floatSum !== undefined);
  // The node rounds each float sum once, so adding up those of the groups could give another number.
  const [whole] = isFloat && request.by.length > 0 ? (await call("KeyService/Total", { ...request, by: [] }, signal)).totals : groups;
  yield { groups, count: all("count"), sum: all("sum"), floatSum: whole?.floatSum };
}

// start sends the requests for an address, unless they have been sent. index is undefined if the user cannot see it.
export function start(of, index, show) {
  const text = (field) => of.get(field) ?? "";
  const [kind, after] = [text("kind"), text("after")];
  if (!text("index")) {
    page.want({ kind, prefix: text("prefix"), after }, byKey, show);
    totals.forget();
    return;
  }
  const where = of.getAll("where").map((condition) => requested(conditionOf(condition), fieldsOf(index)));
  const request = { kind, index: text("index"), valueType: index?.valueType ?? "", where };
  page.want({ ...request, after, backward: text("backward") === "true" }, byIndex, show);
  totals.want(of.has("count") && { ...request, sum: text("sum"), by: [text("by")].filter(Boolean) }, count, show);
}

// cancel stops the requests that are running, and keeps what they have found.
export const cancel = () => [page, totals].forEach((latest) => latest.cancel());

// forget also discards the results.
export const forget = () => [page, totals].forEach((latest) => latest.forget());
