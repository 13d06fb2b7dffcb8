// The view of the user-defined kinds: the rate, errors and latency of each method.
import { h, steady, submitted, table } from "./dom.js";
import { bytes, count, name, plural, rate, took } from "./format.js";

const shown = 100; // maximum number of rows

// chosen holds the kind that the user has selected, and the column by which the user has sorted.
const chosen = { kind: "", column: "", reversed: false };

const sources = { message: "as a message", reminder: "as a reminder", refusal: "refusal handler", task: "task", result: "result of the task" };

const slowest = ({ handler, reply }) => Math.max(handler?.slowest ?? 0, reply?.slowest ?? 0);

const share = (part, all) => (part ? h("span", {}, rate(part), " ", h("span", { class: "dim" }, `(${rate(Math.min(100, (100 * part) / all))}\u00a0%)`)) : "–");

// Each column has a heading, the value to sort by, and the content of a cell.
const columns = [
  ["Kind", (m) => m.kind, (m) => name(m.kind)],
  ["Method", (m) => m.method, (m) => h("span", {}, name(m.method), m.note && [" ", h("span", { class: "dim" }, `(${m.note})`)])],
  ["Runs per second", (m) => m.rate ?? 0, (m) => (m.rate ? rate(m.rate) : "–")],
  ["Failed per second", (m) => m.failedRate ?? 0, (m) => h("span", { class: m.failedRate ? "bad" : undefined }, share(m.failedRate, m.rate))],
  ["Refused per second", (m) => m.refusedRate ?? 0, (m) => share(m.refusedRate, m.rate)],
  ["Handler p50", (m) => m.handler?.median ?? 0, (m) => took(m.handler?.median)],
  ["Handler p99", (m) => m.handler?.slowest ?? 0, (m) => took(m.handler?.slowest)],
  ["Reply p99", (m) => m.reply?.slowest ?? 0, (m) => took(m.reply?.slowest)],
  ["State size", (m) => Number(m.stateBytes ?? 0), (m) => (Number(m.stateBytes) ? bytes(Math.round(m.stateBytes)) : "–")],
  ["Total runs", (m) => Number(m.runs ?? 0), (m) => count(m.runs ?? 0)],
];

// rowsOf returns the measured methods, followed by the declared methods that have not run yet.
function rowsOf(measured, declared) {
  const seen = new Set(measured.map(({ kind, method }) => `${kind}/${method}`));
  return [
    ...measured.map((m) => ({ ...m, note: sources[m.source] })),
    ...declared.flatMap((kind) => kind.methods.map((method) => ({ kind: kind.name, method: method.name })))
      .filter(({ kind, method }) => !seen.has(`${kind}/${method}`)),
  ];
}

// order returns the comparison for the chosen column. Numbers are sorted from large to small.
function order() {
  const value = columns.find(([heading]) => heading === chosen.column)?.[1];
  if (!value) return (a, b) => (b.failedRate ?? 0) - (a.failedRate ?? 0) || slowest(b) - slowest(a);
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

export function kinds({ methods }, declared, show) {
  const all = rowsOf(methods ?? [], declared);
  const names = [...new Set(all.map(({ kind }) => kind))].sort();
  if (!names.length) return h("section", {}, h("h1", {}, "Kinds"), h("p", {}, "The nodes serve only the built-in kinds."));
  const rows = all.filter(({ kind }) => !chosen.kind || kind === chosen.kind).sort(order());
  const toggle = (kind) => h("button", { type: "button", "aria-pressed": String(chosen.kind === kind), onclick: () => {
    chosen.kind = chosen.kind === kind ? "" : kind;
    show();
  } }, name(kind));
  return [
    h("section", {}, h("h1", {}, "Kinds"),
      names.length > 1 && h("p", { class: "toggles" }, "Only", names.map(toggle)),
      table("methods", `The methods on all nodes in about the last minute${chosen.column ? "" : ", with the most failing and then the slowest first"}. ` +
        "A refusal is a method's own answer, and a failure is an error or a panic.",
        columns.map((column, i) => heading(column, i, show)),
        steady("methods", rows.slice(0, shown), ({ kind, method, source }) => `${kind}/${method}/${source}`, `${chosen.column}/${chosen.reversed}`)
          .map((m) => columns.map(([, , cell]) => cell(m)))),
      rows.length > shown && h("p", {}, `Showing the first ${shown} of ${plural(rows.length, "row")}.`)),
    h("section", {}, h("h2", {}, "Call a method"),
      h("form", { onsubmit: submitted((form) => (location.hash = `#/key?${new URLSearchParams(form)}`)) },
        h("label", {}, "Kind ", h("select", { name: "kind" }, names.map((kind) => h("option", {}, kind)))),
        h("label", {}, "Key ", h("input", { name: "key", required: true, autocapitalize: "off", spellcheck: "false", dir: "auto" })),
        h("button", {}, "Open the grain")),
      h("p", { class: "dim" }, "The node describes the methods in OpenAPI at ", h("code", {}, "/openapi.json"), ".")),
  ];
}
