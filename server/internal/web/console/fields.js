// The fields of states and entries, shown so that a reader needs no knowledge of JSON.
import { exact } from "./api.js";
import { h } from "./dom.js";
import { lasted, name, plural } from "./format.js";
import { looksSecret } from "./secrets.js";

const shown = 100; // maximum number of fields of one value
const longest = 200; // characters of a value in a table
const widest = 20; // characters of a text that is never cut to fit its column
const widestUnfolded = 40; // characters
const longestField = 2000; // characters of a value that has a line of its own

// parse returns the value of a JSON text. It returns the text itself if the browser would round a number in it.
export function parse(json) {
  try {
    return exact(json);
  } catch {
    return json;
  }
}

export const isNumber = (value) => typeof value === "number" || Boolean(JSON.isRawJSON?.(value));

export const isScalar = (value) => value === null || typeof value !== "object" || isNumber(value);

export const isRecord = (value) => !isScalar(value) && !Array.isArray(value);

// isEmpty reports whether a value has nothing to show, as a list of empty records does.
export const isEmpty = (value) => (isScalar(value) ? words(value) === "" : Object.values(value).every(isEmpty));

// member returns the value at a path of names, or undefined.
export const member = (value, path) =>
  path.reduce((outer, field) => (isRecord(outer) && Object.hasOwn(outer, field) ? outer[field] : undefined), value);

// namesOf returns the names of the fields that any of the values has.
export const namesOf = (values) => [...new Set(values.filter(isRecord).flatMap(Object.keys))];

const isSecret = (value, field) => looksSecret(field, isNumber(value ?? 0));

// holdsSecret reports whether the value of a field, or any part of that value, looks like a secret.
export const holdsSecret = (value, field = "") =>
  isSecret(value, field) || (!isScalar(value) && Object.entries(value).some(([inner, part]) => holdsSecret(part, inner)));

// masked returns the value of a field with dots in place of its secrets.
export function masked(value, field = "") {
  if (isSecret(value, field)) return "•••";
  if (isScalar(value)) return value;
  if (Array.isArray(value)) return value.map((item) => masked(item));
  return Object.fromEntries(Object.entries(value).map(([inner, part]) => [inner, masked(part, inner)]));
}

const zeroTime = "0001-01-01T00:00:00Z";
const time = /^(\d{4}-\d\d-\d\d)T(\d\d:\d\d:\d\d)(?:\.\d+)?(Z|[+-]\d\d:\d\d)$/;

// words returns a value as one line of text. A time keeps its zone.
function words(value) {
  if (value === undefined || value === null || value === zeroTime) return "";
  if (typeof value === "boolean") return value ? "yes" : "no";
  if (isNumber(value)) return JSON.stringify(value);
  if (typeof value === "string") return value.replace(time, (_, day, clock, zone) => `${day} ${clock} ${zone === "Z" ? "UTC" : zone}`);
  const inner = (part) => (isEmpty(part) ? "–" : isScalar(part) ? words(part) : `(${words(part)})`);
  if (Array.isArray(value)) return value.map(inner).join(", ");
  return Object.entries(value).map(([field, part]) => `${field}: ${inner(part)}`).join(", ");
}

// cell renders a value with at most the given number of characters. The tooltip of a time has all its digits.
export function cell(value, most = longest) {
  const text = words(value);
  if (!text) return h("span", { class: "dim" }, "–");
  if (typeof value === "string" && time.test(value)) return h("time", { title: value }, text);
  return h("span", {}, shorten(text, most));
}

// oneLine keeps content with the given text on one line of a table. A long text gets the room that the other columns leave.
export const oneLine = (content, text) =>
  text.length > widest ? h("span", { class: "line cut", title: text.slice(0, longestField) }, content) : h("span", { class: "line" }, content);

const isAtomic = (value) => isNumber(value) || (typeof value === "string" && time.test(value));

// lineCell is like cell, but takes one line. It cuts no number and no time.
export const lineCell = (value) => (isAtomic(value) ? cell(value) : oneLine(cell(value), words(value)));

// foldedCell is like lineCell for the value of a field that no other page shows. The user can unfold a long or secret one.
export function foldedCell(value, field) {
  const { length } = words(value);
  const fits = isAtomic(value) || length <= widestUnfolded;
  if (length === 0 || (fits && !holdsSecret(value, field))) return cell(value);
  return h("details", { class: "folded" }, h("summary", {}, lineCell(masked(value, field))), cell(value, Infinity));
}

// wholeCell is like cell, but also offers the JSON of a value that does not fit.
export const wholeCell = (value) => [cell(value), words(value).length > longest && source(JSON.stringify(value, null, 2))];

// shorten renders at most the given number of characters of a user's text.
export const shorten = (text, most = longest) => name(text.length > most ? `${text.slice(0, most).toWellFormed()}…` : text);

// leaves returns the pairs of a path and a value that make up a value. The items of a list of records have their
// positions, from 0 as in the program. Its empty items are only counted.
function leaves(value, path = []) {
  const parts = isRecord(value) ? Object.entries(value) : [];
  if (parts.length > 0) return parts.flatMap(([field, part]) => leaves(part, [...path, field]));
  if (!Array.isArray(value) || value.every(isScalar)) return [[path, value]];
  const items = value.flatMap((item, i) => (isEmpty(item) ? [] : [[[...path, String(i)], item]]));
  return items.length === value.length ? items : [[path, `${plural(value.length, "item")}, ${value.length - items.length} empty`], ...items];
}

export const titleOf = (path) => (path.length > 0 ? path.join(" › ") : "Value");

// definitions renders pairs of a path and of something that describe turns into content.
function definitions(pairs, describe) {
  return h("div", {},
    h("dl", { class: "fields" }, pairs.slice(0, shown).map(([path, ...values]) =>
      [h("dt", {}, name(titleOf(path))), h("dd", {}, describe(...values))])),
    pairs.length > shown && h("p", { class: "dim" }, `The JSON has ${plural(pairs.length - shown, "more field")}.`));
}

// asDuration explains a number that would be whole seconds if it were a time.Duration. JSON does not tell whether it is one.
const asDuration = (value) => isNumber(value) && /^[1-9]\d{0,8}0{9}$/.test(words(value)) &&
  h("span", { class: "dim" }, ` (${lasted(Number(words(value)) / 1e9)}, if it is a time.Duration)`);

// fieldList renders each field of a value.
export const fieldList = (value) => definitions(leaves(value), (part) => [cell(part, longestField), asDuration(part)]);

// changeList renders the fields that differ between two values, or returns false if there are none.
export function changeList(before, after) {
  const byPath = (value) => new Map(leaves(value).map(([path, part]) => [JSON.stringify(path), part]));
  const [old, fresh] = [byPath(before), byPath(after)];
  const changes = [...new Set([...fresh.keys(), ...old.keys()])]
    .map((path) => [JSON.parse(path), old.get(path), fresh.get(path)])
    .filter(([, from, to]) => JSON.stringify(from) !== JSON.stringify(to) && (words(from) || words(to)));
  return changes.length > 0 && definitions(changes, (from, to) => [cell(from, longestField), " → ", cell(to, longestField)]);
}

// pretty returns a JSON text with indentation.
export function pretty(json) {
  try {
    return JSON.stringify(exact(json), null, 2);
  } catch {
    return json;
  }
}

// lines renders a text in a box that scrolls.
export const lines = (text) => h("pre", { tabindex: 0 }, text.replaceAll("\t", "  ").split("\n").map((line) => [name(line), "\n"]));

// source is like lines, but hides the text until the user asks for it.
export const source = (text, title = "JSON") => h("details", {}, h("summary", {}, title), lines(text));

// whole is like shorten, but also offers all of a text that does not fit. The cause of an error is at its end.
export const whole = (text) => [shorten(text), text.length > longest && source(text, "Whole text")];
