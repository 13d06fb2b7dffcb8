// The view of the user-defined kinds: their sizes, and the runs, errors and latency of each method.
import { call } from "./api.js";
import { h, steady, submitted, table } from "./dom.js";
import { bytes, count, listLink, name, plural, rate, took } from "./format.js";
import { keysLink } from "./keys.js";

const shown = 100; // maximum number of rows

// chosen holds the kind that the user has selected, and the column by which the user has sorted.
const chosen = { kind: "", column: "", reversed: false };

const sources = { message: "as a message", reminder: "as a reminder", refusal: "refusal handler", task: "task", result: "result of the task" };

const slowest = ({ handler, reply }) => Math.max(handler?.slowest ?? 0, reply?.slowest ?? 0);

const percent = (part, all) => h("span", { class: "dim" }, ` (${rate(Math.min(100, (100 * part) / all))}\u00a0% now)`);

// tally shows a total, and its share of the runs in the last minute.
const tally = (total, lately, all, style) => h("span", { class: Number(total) ? style : undefined }, count(total), lately > 0 && percent(lately, all));

// Each column has a heading, the value to sort by, and the content of a cell.
const columns = [
  ["Kind", (m) => m.kind, (m) => name(m.kind)],
  ["Method", (m) => m.method, (m) => h("span", {}, name(m.method), sources[m.source] && [" ", h("span", { class: "dim" }, `(${sources[m.source]})`)])],
  ["Runs", (m) => Number(m.runs), (m) => count(m.runs)],
  ["Failed", (m) => Number(m.failed), (m) => tally(m.failed, m.failedRate, m.rate, "bad")],
  ["Refused", (m) => Number(m.refused), (m) => tally(m.refused, m.refusedRate, m.rate)],
  ["Runs per second", (m) => m.rate, (m) => rate(m.rate)],
  ["Handler p50", (m) => m.handler?.median ?? 0, (m) => took(m.handler?.median)],
  ["Handler p99", (m) => m.handler?.slowest ?? 0, (m) => took(m.handler?.slowest)],
  ["Reply p99", (m) => m.reply?.slowest ?? 0, (m) => took(m.reply?.slowest)],
];

// An idle node has no times, and omits their columns.
const firstTimed = columns.findIndex(([title]) => title === "Runs per second");

const counted = 10000; // the most keys that one request lists

// countGrains returns the number of stored grains of each kind that the user may list, as text.
export async function countGrains(declared) {
  const sizes = await Promise.all(declared.map(({ name: kind }) => call("KeyService/List", { kind, limit: counted })
    .then(({ keys, next }) => [kind, `${next ? "over " : ""}${count(keys.length)}`], () => [kind, undefined])));
  return new Map(sizes);
}

// summary returns the row of one kind.
function summary(kind, methods, declared, sizes) {
  const own = methods.filter((m) => m.kind === kind);
  const sum = (field) => own.reduce((total, m) => total + Number(m[field]), 0);
  const unused = declared.find((one) => one.name === kind)?.methods.filter((method) => !own.some((m) => m.method === method.name)) ?? [];
  const link = declared.some((one) => one.name === kind) ? listLink : keysLink; // another node may have the kind
  const size = Number(own[0]?.stateBytes ?? 0);
  return [
    link({ kind }, name(kind)), sizes?.get(kind) ?? "–", count(sum("runs")), tally(sum("failed"), 0, 0, "bad"), count(sum("refused")),
    size ? bytes(Math.round(size)) : "", name(unused.map((method) => method.name).join(", ")),
  ];
}

// order returns the comparison for the chosen column. Numbers are sorted from large to small.
function order() {
  const value = columns.find(([heading]) => heading === chosen.column)?.[1];
  if (!value) return (a, b) => b.failedRate - a.failedRate || slowest(b) - slowest(a) || Number(b.failed) - Number(a.failed);
  return (a, b) => (chosen.reversed ? -1 : 1) * (typeof value(a) === "string" ? value(a).localeCompare(value(b)) : value(b) - value(a));
}

// heading returns a column that the user can sort by. The second click reverses the order, and the
// third click restores the default.
function heading([title], i, show) {
  const here = chosen.column === title;
  const number = i >= 2;
  return { title, number, sorted: here && (number === chosen.reversed ? "ascending" : "descending"), sort: () => {
    Object.assign(chosen, { column: here && chosen.reversed ? "" : title, reversed: here && !chosen.reversed });
    show();
  } };
}

export function kinds({ methods: all = [] }, declared, sizes, show) {
  const names = [...new Set([...all.map(({ kind }) => kind), ...declared.map((kind) => kind.name)])].sort();
  if (!names.length) return h("section", {}, h("h1", {}, "Kinds"), h("p", {}, "The nodes serve only the built-in kinds."));
  const rows = all.filter(({ kind }) => !chosen.kind || kind === chosen.kind).sort(order());
  const visible = all.some((m) => m.rate > 0) ? columns : columns.slice(0, firstTimed);
  const toggle = (kind) => h("button", { type: "button", "aria-pressed": String(chosen.kind === kind), onclick: () => {
    chosen.kind = chosen.kind === kind ? "" : kind;
    show();
  } }, name(kind));
  return [
    h("section", {}, h("h1", {}, "Kinds"),
      table("kinds", "The runs on all nodes since they started. A refusal is a method's own answer, and a failure is an error or a panic.",
        ["Kind", ...["Grains", "Runs", "Failed", "Refused", "State size"].map((title) => ({ title, number: true })), "Methods that have not run"],
        names.map((kind) => summary(kind, all, declared, sizes)))),
    all.length > 0 && h("section", {}, h("h2", {}, "Methods"),
      names.length > 1 && h("p", { class: "toggles" }, "Only", names.map(toggle)),
      table("methods", `Rates and times cover about the last minute.${chosen.column ? "" : " The most failing and then the slowest methods come first."}`,
        visible.map((column, i) => heading(column, i, show)),
        steady("methods", rows.slice(0, shown), ({ kind, method, source }) => `${kind}/${method}/${source}`, `${chosen.column}/${chosen.reversed}`)
          .map((m) => visible.map(([, , cell]) => cell(m)))),
      rows.length > shown && h("p", {}, `Showing the first ${shown} of ${plural(rows.length, "row")}.`)),
    h("section", {}, h("h2", {}, "Call a method"),
      h("form", { onsubmit: submitted((form) => (location.hash = `#/key?${new URLSearchParams(form)}`)) },
        h("label", {}, "Kind ", h("select", { name: "kind" }, names.map((kind) => h("option", {}, kind)))),
        h("label", {}, "Key ", h("input", { name: "key", required: true, autocapitalize: "off", spellcheck: "false", dir: "auto" })),
        h("button", {}, "Open the grain")),
      h("p", { class: "dim" }, "The node describes the methods in OpenAPI at ", h("code", {}, "/openapi.json"), ".")),
  ];
}
