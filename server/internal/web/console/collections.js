// The tables and feeds of a grain. In the address, collection names one, backward reverses its order, and its page
// begins either after a cursor, or at the key that the user has entered as from.
import { call } from "./api.js";
import { h, submitted, table } from "./dom.js";
import { foldedCell, isRecord, member, namesOf, parse } from "./fields.js";
import { hashOf, moment, name, timeOf } from "./format.js";
import { cardTitle, unavailable } from "./parts.js";

const shown = 50; // entries on a page
const mostColumns = 8;

const pageOf = (of) => ({ collection: of.get("collection"), after: of.get("after") ?? "", from: of.get("from") ?? "", backward: of.get("backward") === "true" });

export const pageLink = (id, page, text) => h("a", { href: hashOf("/key", { ...id, ...page }) }, text);

// fieldsOf returns the fields of a key that is given as JSON.
const fieldsOf = (json) => [parse(json)].flat();

// keyText shows a key so that enteredKey finds it again. Commas separate its fields, so a text that would be misread has quotes.
function keyText(json, types) {
  return fieldsOf(json).map((field, i) => {
    if (types[i] === "time") return field.replace("T", " ").replace("Z", " UTC");
    const isPlain = typeof field === "string" && /^[^\s"](.*\S)?$/.test(field) && (i === types.length - 1 || !field.includes(","));
    return isPlain ? field : JSON.stringify(field);
  }).join(", ");
}

// enteredKey returns the JSON of each field that the user has entered. The last field of a key may have commas of its own.
function enteredKey(text, types) {
  const fields = [];
  for (const [i, type] of types.entries()) {
    const [taken, part] = text.match(i === types.length - 1 ? /^(.*)$/s : /^(\s*"(?:[^"\\]|\\.)*"\s*|[^,]*),?/s);
    if (!taken.trim()) break;
    const value = type === "time" ? timeOf(part.trim()) : part.trim();
    const isJSON = !["string", "time"].includes(type) || (value.startsWith('"') && parse(value) !== value);
    fields.push(isJSON ? value : JSON.stringify(value));
    text = text.slice(taken.length);
  }
  return fields;
}

const lowest = { int: "-9223372036854775808", uint: "0", float: String(-Number.MAX_VALUE), bool: "false", time: '"0000-01-01T00:00:00Z"', string: '""' };

// readEntries returns the page that an address selects, with its order and the types of its keys' fields. misses is true
// if the page lacks the key that the user has entered.
export async function readEntries({ kind, key }, of, all) {
  const { collection, after, from } = pageOf(of);
  const types = (all.find((one) => one.name === collection)?.keyType || "uint").split(",");
  const entered = enteredKey(from, types);
  const backward = pageOf(of).backward && [0, types.length].includes(entered.length); // the first fields lead to their first entry
  const read = async (page) => (await call("KeyService/Get", { kind, keys: [key], entries: { collection, ...page } })).entries;
  if (entered.length === 0) return { ...(await read({ after, backward, limit: shown })), types, backward };
  // A page begins after a key, so it needs the entry before the wanted one.
  const fields = types.map((type, i) => entered[i] ?? lowest[type]);
  const [before] = (await read({ after: types.length > 1 ? `[${fields}]` : fields[0], backward: !backward, limit: 1 })).entries;
  const page = await read({ after: before?.key, backward, limit: shown });
  const first = fieldsOf(page.entries[0]?.key ?? "[]");
  const isSame = (field, i) => (types[i] === "time" ? Date.parse(parse(field)) === Date.parse(first[i]) : JSON.stringify(parse(field)) === JSON.stringify(first[i]));
  return { ...page, types, backward, misses: !entered.every(isSame) };
}

const typeOf = ({ name, keyType }) => (name.endsWith(".subscribers") ? "subscribers" : keyType ? "table" : "feed");

export function collections(id, all) {
  return h("section", {}, h("h2", {}, "Collections"),
    table("collections", "The tables and feeds of this grain", ["Name", "Type", "Entries"], all.map((one) =>
      [pageLink(id, { collection: one.name, backward: !one.keyType }, name(one.name)), typeOf(one), one.len])));
}

// entryTable has a column for each field of the values, if they are records with few fields.
function entryTable(entries, types, backward) {
  const timed = entries.some(({ atMs }) => Number(atMs) > 0);
  const values = entries.map(({ value }) => parse(value));
  const names = namesOf(values);
  const paths = values.every(isRecord) && names.length <= mostColumns ? names.map((field) => [field]) : [[]];
  return table("entries", `Entries in ${backward ? "descending" : "ascending"} order`,
    ["Key", ...(timed ? ["Time"] : []), ...paths.map(([field]) => field ?? "Value")],
    entries.map(({ key, atMs }, i) =>
      [h(types.join() === "time" ? "time" : "span", {}, name(keyText(key, types))), ...(timed ? [moment(Number(atMs))] : []), ...paths.map((path) => foldedCell(member(values[i], path), path[0]))]));
}

export function entryPage(id, of, { error, entries, types, next, misses, backward = pageOf(of).backward }) {
  const { collection, after, from } = pageOf(of);
  const find = (form) => (location.hash = hashOf("/key", { ...id, collection, backward, from: form.get("from").trim() }));
  return h("section", { tabindex: -1, "data-start": true },
    cardTitle(["Entries of ", name(collection)], h("form", { onsubmit: submitted(find) },
      h("input", { name: "from", value: from, placeholder: "Key", "aria-label": "Key of an entry", autocomplete: "off", autocapitalize: "off", spellcheck: "false", dir: "auto" }),
      h("button", {}, "Find"))),
    h("p", { class: "warn" }, misses && ["No entry has exactly the key ", name(from), entries.length > 0 ? ". These entries follow it." : "."]),
    error ? unavailable(error) : entries.length === 0 ? h("p", {}, "There are no entries on this page.") : entryTable(entries, types, backward),
    h("p", { class: "links" },
      next && pageLink(id, { collection, backward, after: next }, "Next page"),
      (after || from) && pageLink(id, { collection, backward }, "First page"),
      pageLink(id, { collection, backward: !backward }, "Reverse the order")));
}
