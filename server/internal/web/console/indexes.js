// The card with the queries of each index, and their cost.
import { h, noCard, numeric, steady, table } from "./dom.js";
import { count, name, rate, took } from "./format.js";
import { kindNamed, typeOf } from "./library.js";

// indexesCard omits the indexes of workflows and queues, which the nodes and the console query themselves.
export function indexesCard(indexes, declared) {
  const own = indexes.filter(({ kind }) => typeOf(kindNamed(declared, kind)) === "grain");
  if (own.length === 0) return noCard();
  return h("section", {}, h("h2", {}, "Indexes"),
    table("indexes", "Rates and times cover about the last minute. The queries that take the most time in all come first.",
      ["Kind", "Index", "Query", ...numeric("Queries", "Queries/s", "p50", "p99", "Entries per result")],
      steady("indexes", own, ({ kind, index, operation }) => `${kind}/${index}/${operation}`).map((ix) => [
        name(ix.kind), h("strong", {}, ix.index === "$key" ? "by key" : name(ix.index)), ix.operation,
        count(ix.queries), ix.rate > 0 ? rate(ix.rate) : "–", took(ix.took?.median), took(ix.took?.slowest),
        rate(Number(ix.entries) / Math.max(Number(ix.queries), Number(ix.results))),
      ])));
}
