// The view of the user-defined kinds: their sizes, and the calls, errors and latency of each method.
import { may } from "./access.js";
import { call, failed } from "./api.js";
import { h, noCard, numeric, steady, submitted, table } from "./dom.js";
import { bytes, count, name, plural, rate, took } from "./format.js";
import { indexesCard } from "./indexes.js";
import { builtIn } from "./keys.js";
import { isInternal, kindLink, kindNamed, methodTitle, typeOf } from "./library.js";
import { amount, cardTitle, empty, heading, meter } from "./parts.js";
import { polled } from "./polled.js";

const shownInOverview = 10; // kinds
const lowestRate = 0.01; // a sampled rate decays without reaching zero
const shown = 100; // maximum number of rows

// chosen holds the kind that the user has selected, and the column by which the user has sorted.
const chosen = { kind: "", column: "", reversed: false };

const sources = { message: "message", reminder: "reminder", refusal: "refusal handler", task: "task", result: "result of the task" };
const tasks = { workflow: "step", grain: "task" };

const tag = (text) => text && [" ", h("span", { class: "tag" }, text)];

// ownMethods omits the bookkeeping of workflows and queues, unless it has failed. It adds the type of each method's kind.
function ownMethods(methods, declared) {
  const isBookkeeping = ({ type, method, source }) => type !== "grain" && (isInternal(method) || ["result", "refusal"].includes(source));
  return methods.map((m) => ({ ...m, type: typeOf(kindNamed(declared, m.kind)) })).filter((m) => !isBookkeeping(m) || Number(m.failed) > 0);
}

const slowest = ({ handler, reply }) => Math.max(handler?.slowest ?? 0, reply?.slowest ?? 0);

const percent = (part, all) => `${rate(Math.min(100, (100 * part) / all))}%`;

// tally shows a total, and its share of the calls in the last minute.
const tally = (total, lately, all, tone) => [amount(total, tone), lately > 0 && h("small", {}, `${percent(lately, all)} of recent calls`)];

// Each column has a heading, the value to sort by, and the content of a cell.
/** @type {[title: string, sortValue: (method: any) => any, cell: (method: any) => any][]} */
const columns = [
  ["Kind", (m) => m.kind, (m) => name(m.kind)],
  ["Method", (m) => m.method, (m) => [h("strong", {}, name(methodTitle(m.method, m.type))), tag(m.source === "task" ? tasks[m.type] : sources[m.source])]],
  ["Calls", (m) => Number(m.runs), (m) => count(m.runs)],
  ["Failed", (m) => Number(m.failed), (m) => tally(m.failed, m.failedRate, m.rate, "bad")],
  ["Refused", (m) => Number(m.refused), (m) => tally(m.refused, m.refusedRate, m.rate)],
  ["Calls/s", (m) => m.currentRate, (m) => (m.rate > 0 ? rate(m.currentRate) : "–")],
  ["Handler p50", (m) => m.handler?.median ?? 0, (m) => took(m.handler?.median)],
  ["Handler p99", (m) => m.handler?.slowest ?? 0, (m) => took(m.handler?.slowest)],
  ["Reply p99", (m) => m.reply?.slowest ?? 0, (m) => took(m.reply?.slowest)],
];

const counted = 10000; // the most keys that one request lists
const countedPages = 30; // a count reads all keys, so a kind that needs more requests has none

const countEvery = 60000; // milliseconds

// countGrains returns the number of a kind's stored grains, or undefined if there are too many or they cannot be listed.
async function countGrains(kind, signal) {
  for (let pages = 0, total = 0, after = ""; pages < countedPages; pages++) {
    const page = await call("KeyService/List", { kind, after, limit: counted }, signal).catch(failed);
    if (page.error) break;
    total += page.keys.length;
    after = page.next;
    if (!after) return total;
  }
  return undefined;
}

// sizesOf polls a map with the number of grains of each kind, as text. It sends one request at a time.
function sizesOf(declared, show) {
  const names = declared.map((kind) => kind.name).filter((kind) => may("read", kind, ""));
  const { value } = polled(["sizes", names], async (signal, partial) => {
    const sizes = new Map();
    for (const kind of names) {
      sizes.set(kind, (await countGrains(kind, signal))?.toLocaleString("en"));
      partial(sizes);
    }
    return sizes;
  }, show, { every: countEvery, timeout: 10 * countEvery });
  return value;
}

// totalsOf returns each kind with its methods that have run, in the order of the names. sum adds up a field of those.
function totalsOf(methods, declared) {
  const names = [...new Set([...methods.map(({ kind }) => kind), ...declared.map((kind) => kind.name)])].sort();
  return names.map((kind) => {
    const own = methods.filter((m) => m.kind === kind);
    const type = typeOf(kindNamed(declared, kind));
    const sum = (field) => own.reduce((total, m) => total + Number(m[field]), 0);
    return { kind, type, own, sum, title: [kindLink(declared, kind), tag(type !== "grain" && type)] };
  });
}

// builtInRates returns the calls per second of each built-in kind that has been used. Nodes only sample those calls, so they have no counts.
function builtInRates(nodes) {
  return builtIn.flatMap((kind) => {
    const rates = nodes.flatMap((node) => node.kindOperations?.[kind] ?? []);
    const sum = rates.reduce((total, one) => total + one, 0);
    return rates.length === 0 ? [] : { kind, calls: sum < lowestRate ? 0 : sum };
  });
}

// kindsCard returns the overview's card. If not all of the program's kinds fit, it has the failing and the busiest ones.
export function kindsCard(methods, declared, nodes) {
  const all = totalsOf(ownMethods(methods, declared), declared);
  const used = builtInRates(nodes);
  if (all.length + used.length === 0) return noCard();
  const top = [...all].sort((a, b) => b.sum("failedRate") - a.sum("failedRate") || b.sum("rate") - a.sum("rate")).slice(0, shownInOverview);
  const busiest = Math.max(...top.map(({ sum }) => sum("currentRate")), ...used.map(({ calls }) => calls));
  const load = (calls) => [rate(calls), meter(calls / busiest)];
  const more = all.length > 0 && h("a", { href: "#/kinds" }, all.length > top.length ? `All ${all.length} kinds` : "All methods");
  return h("section", {}, cardTitle("Kinds", more),
    table("kinds", all.length > 0 ? "The counts began when the nodes started, and include messages and tasks." : "", ["Kind", ...numeric("Calls/s", "Calls", "Failed")], [
      ...all.filter((kind) => top.includes(kind)).map(({ title, sum }) =>
        [title, load(sum("currentRate")), amount(sum("runs")), tally(sum("failed"), sum("failedRate"), sum("rate"), "bad")]),
      ...used.map(({ kind, calls }) => [[kindLink(declared, kind), tag("built in")], load(calls), false, false]),
    ]));
}

// summary returns the row of one kind.
function summary({ kind, type, own, sum, title }, declared, sizes) {
  const unused = kindNamed(declared, kind)?.methods.map((method) => method.name).filter((method) => !own.some((m) => m.method === method)) ?? [];
  const size = Number(own[0]?.stateBytes ?? 0);
  return [
    title, sizes?.get(kind) ?? "–", amount(sum("runs")), amount(sum("failed"), "bad"), amount(sum("refused")), size > 0 && bytes(Math.round(size)),
    type === "grain" && unused.length > 0 && h("span", { class: "dim" }, name(unused.join(", "))),
  ];
}

// order returns the comparison for the chosen column. Numbers are sorted from large to small.
function order() {
  const value = columns.find(([title]) => title === chosen.column)?.[1];
  if (!value) return (a, b) => b.failedRate - a.failedRate || slowest(b) - slowest(a) || Number(b.failed) - Number(a.failed);
  return (a, b) => (chosen.reversed ? -1 : 1) * (typeof value(a) === "string" ? value(a).localeCompare(value(b)) : value(b) - value(a));
}

// sortable returns a column that the user can sort by. The second click reverses the order, and the
// third click restores the default.
function sortable(title, i, show) {
  const here = chosen.column === title;
  const number = i >= 2;
  return { title, number, sorted: here && (number === chosen.reversed ? "ascending" : "descending"), sort: () => {
    Object.assign(chosen, { column: here && chosen.reversed ? "" : title, reversed: here && !chosen.reversed });
    show();
  } };
}

export function kinds({ methods = [], indexes = [] }, declared, show) {
  const sizes = sizesOf(declared, show);
  const all = ownMethods(methods, declared);
  const totals = totalsOf(all, declared);
  const names = totals.map(({ kind }) => kind);
  if (!names.length) return [heading("Kinds"), h("section", {}, empty("No kinds of your own", "The nodes serve only counters, map entries and locks."))];
  const rows = all.filter(({ kind }) => !chosen.kind || kind === chosen.kind).sort(order());
  const toggle = (kind) => h("button", { type: "button", "aria-pressed": String(chosen.kind === kind), onclick: () => {
    chosen.kind = chosen.kind === kind ? "" : kind;
    show();
  } }, name(kind));
  return [
    heading("Kinds", { note: "The calls on all nodes since they started. A refusal is a method's own answer, and a failure is an error or a panic." }),
    h("section", {},
      table("kinds", "", ["Kind", ...numeric("Keys", "Calls", "Failed", "Refused", "State size"), "Methods without calls"],
        totals.map((kind) => summary(kind, declared, sizes)))),
    all.length === 0 ? noCard() : h("section", {}, cardTitle("Methods", names.length > 1 && names.map(toggle)),
      rows.length === 0 ? h("p", { class: "dim" }, "This kind has had no calls.") :
      table("methods", `Calls/s covers the last few seconds, and times cover about the last minute.${chosen.column ? "" : " The most failing and then the slowest methods come first."}`,
        columns.map(([title], i) => sortable(title, i, show)),
        steady("methods", rows.slice(0, shown), ({ kind, method, source }) => `${kind}/${method}/${source}`, `${chosen.column}/${chosen.reversed}`)
          .map((m) => columns.map(([, , cell]) => cell(m)))),
      rows.length > shown && h("p", {}, `Showing the first ${shown} of ${plural(rows.length, "row")}.`)),
    indexesCard(indexes, declared),
    h("section", {}, h("h2", {}, "Call a method"),
      h("form", { onsubmit: submitted((form) => (location.hash = `#/key?${new URLSearchParams(form)}`)) },
        h("label", {}, "Kind ", h("select", { name: "kind" }, names.map((kind) => h("option", {}, kind)))),
        h("label", {}, "Key ", h("input", { name: "key", required: true, autocapitalize: "off", spellcheck: "false", dir: "auto" })),
        h("button", {}, "Open the grain")),
      h("p", { class: "dim" }, "The node describes the methods in OpenAPI at ", h("code", {}, "/openapi.json"), ".")),
  ];
}
