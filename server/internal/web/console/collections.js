// The tables and feeds of a grain. In the address, collection names one, backward reverses its order, and its page
// begins either after a cursor, or at the key that the user has entered as from.
import { call } from "./api.js";
import { h, submitted, table } from "./dom.js";
import { cell, foldedCell, isRecord, member, namesOf, parse } from "./fields.js";
import { hashOf, moment, name } from "./format.js";
import { cardTitle, unavailable } from "./parts.js";

const shown = 50; // entries on a page
const mostColumns = 8;

const pageOf = (of) => ({ collection: of.get("collection"), after: of.get("after") ?? "", from: of.get("from") ?? "", backward: of.get("backward") === "true" });

export const pageLink = (id, page, text) => h("a", { href: hashOf("/key", { ...id, ...page }) }, text);

// keyOf returns an entered key as JSON. Commas separate the fields of a key, of which the last may have commas of its own.
function keyOf(text, keyType) {
  const types = (keyType || "uint").split(",");
  const parts = text.split(",");
  const fields = types.map((type, i) => {
    const part = (i === types.length - 1 ? parts.slice(i).join(",") : parts[i] ?? "").trim();
    return /^(u?int|float|bool)/.test(type) ? part || "0" : JSON.stringify(part);
  });
  return types.length > 1 ? `[${fields}]` : fields[0];
}

// readEntries returns the page that an address selects. misses is true if the page lacks the key that the user has entered.
export async function readEntries({ kind, key }, of, all) {
  const { collection, after, from, backward } = pageOf(of);
  const read = async (page) => (await call("KeyService/Get", { kind, keys: [key], entries: { collection, ...page } })).entries;
  if (!from) return read({ after, backward, limit: shown });
  // A page begins after a key, so it needs the entry before the wanted one.
  const wanted = keyOf(from, all.find((one) => one.name === collection)?.keyType);
  const [before] = (await read({ after: wanted, backward: !backward, limit: 1 })).entries;
  const page = await read({ after: before?.key, backward, limit: shown });
  return { ...page, misses: JSON.stringify(parse(page.entries[0]?.key ?? "null")) !== JSON.stringify(parse(wanted)) };
}

const typeOf = ({ name, keyType }) => (name.endsWith(".subscribers") ? "subscribers" : keyType ? "table" : "feed");

export function collections(id, all) {
  return h("section", {}, h("h2", {}, "Collections"),
    table("collections", "The tables and feeds of this grain", ["Name", "Type", "Entries"], all.map((one) =>
      [pageLink(id, { collection: one.name, backward: !one.keyType }, name(one.name)), typeOf(one), one.len])));
}

// entryTable has a column for each field of the values, if they are records with few fields.
function entryTable(entries, backward) {
  const timed = entries.some(({ atMs }) => Number(atMs) > 0);
  const values = entries.map(({ value }) => parse(value));
  const names = namesOf(values);
  const paths = values.every(isRecord) && names.length <= mostColumns ? names.map((field) => [field]) : [[]];
  return table("entries", `Entries in ${backward ? "descending" : "ascending"} order`,
    ["Key", ...(timed ? ["Time"] : []), ...paths.map(([field]) => field ?? "Value")],
    entries.map(({ key, atMs }, i) =>
      [cell(parse(key), Infinity), ...(timed ? [moment(Number(atMs))] : []), ...paths.map((path) => foldedCell(member(values[i], path), path[0]))]));
}

export function entryPage(id, of, { error, entries, next, misses }) {
  const { collection, after, from, backward } = pageOf(of);
  const find = (form) => (location.hash = hashOf("/key", { ...id, collection, backward, from: form.get("from").trim() }));
  return h("section", { tabindex: -1, "data-start": true },
    cardTitle(["Entries of ", name(collection)], h("form", { onsubmit: submitted(find) },
      h("input", { name: "from", value: from, placeholder: "Key", "aria-label": "Key of an entry", autocomplete: "off", autocapitalize: "off", spellcheck: "false", dir: "auto" }),
      h("button", {}, "Find"))),
    h("p", { class: "warn" }, misses && ["No entry has exactly the key ", name(from), entries.length > 0 ? ". These entries follow it." : "."]),
    error ? unavailable(error) : entries.length === 0 ? h("p", {}, "There are no entries on this page.") : entryTable(entries, backward),
    h("p", { class: "links" },
      next && pageLink(id, { collection, backward, after: next }, "Next page"),
      (after || from) && pageLink(id, { collection, backward }, "First page"),
      pageLink(id, { collection, backward: !backward }, "Reverse the order")));
}
