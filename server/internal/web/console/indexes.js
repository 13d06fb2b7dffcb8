// The view that finds grains by an index.
import { answered, call } from "./api.js";
import { h, submitted, table } from "./dom.js";
import { keyLink, name, plural } from "./format.js";

const shown = 50;

// indexesOf returns each index as KIND/INDEX, with the type of its values.
const indexesOf = (declared) => declared.flatMap((kind) =>
  (kind.indexes ?? []).filter(({ valueType }) => valueType).map((index) => ({ path: `${kind.name}/${index.name}`, type: index.valueType })));

// read returns the page of grains that the query of the view selects, or the node's refusal.
export async function read(of) {
  const [kind, index] = (of.get("index") ?? "").split("/");
  const [value, from, to, after] = ["value", "from", "to", "after"].map((field) => of.get(field) ?? "");
  try {
    return { query: String(of), kind, ...(await call("KeyService/Find", { kind, index, from: value || from, to: value || to, after, limit: shown })) };
  } catch (error) {
    if (!answered(error)) throw error;
    return { query: String(of), error: error.message };
  }
}

// form returns the search form. reload repeats the current search.
function form(of, declared, reload) {
  const text = (field) => h("input", { name: field, value: of.get(field), autocapitalize: "off", spellcheck: "false", dir: "auto" });
  return h("form", { "data-key": `index ${declared.length} ${of}`, onsubmit: submitted((fields) => {
    const hash = `#/index?${new URLSearchParams(fields)}`;
    if (location.hash === hash) reload();
    else location.hash = hash;
  }) },
    h("label", {}, "Index ", h("select", { name: "index" }, indexesOf(declared).map(({ path, type }) => h("option", { value: path, selected: path === of.get("index") }, `${path} (${type})`)))),
    h("label", {}, "Value ", text("value")),
    h("label", {}, "or from ", text("from")),
    h("label", {}, "to ", text("to")),
    h("button", {}, "Find grains"));
}

// search returns the section with which other views offer a search, or false if there are no indexes.
export const search = (declared) => indexesOf(declared).length > 0 && h("section", {}, h("h2", {}, "Find grains by value"), form(new URLSearchParams(), declared));

export function matches(of, page, declared, reload) {
  const { kind, grains, next, error } = page ?? {};
  return h("section", {}, h("h1", {}, "Grains by value"), form(of, declared, reload),
    h("p", { role: "status", class: error && "bad" }, !page ? "Searching …" : error ? name(error) : `${plural(grains.length, "grain")} on this page`),
    grains?.length > 0 && table("matches", "The grains in the order of their values. Open a key to see its state.", ["Key", "Value"],
      grains.map(({ key, value }) => [keyLink(kind, key), name(value)])),
    Boolean(next) && h("p", {}, h("a", { href: `#/index?${new URLSearchParams({ ...Object.fromEntries(of), after: next })}` }, "Next page")));
}
