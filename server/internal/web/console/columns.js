// The columns of a list of grains. A row has a grain's state, and the fields of the value under which an index has it.
//
// The address names the columns, as in Status,Address.Town,@Due. A name with @ is a field of the index, and $ is
// the whole state. A backslash protects such characters within the name of a field.
import { h } from "./dom.js";
import { holdsSecret, isScalar, member, namesOf, titleOf } from "./fields.js";
import { name } from "./format.js";

const usual = 6; // columns that are shown unless the user chooses
const offered = 60; // maximum number of fields to choose from
const widestRecord = 12; // a nested record with more names is probably a map, and remains one column

const protect = (field) => field.replace(/[\\.,@$]/g, "\\$&");

function stateColumn(path) {
  return { id: path.map(protect).join(".") || "$", title: titleOf(path), of: (row) => member(row.state, path) };
}

const indexColumn = (field, i) => ({ id: `@${field.id}`, title: `${field.title} (index)`, of: (row) => row.value[i] });

// pathsOf returns the paths of the fields that any of the values has. The values are at the given path.
function pathsOf(values, path) {
  const names = namesOf(values).filter(Boolean);
  if (names.length === 0 || (path.length > 0 && names.length > widestRecord)) return [path];
  return names.slice(0, offered).flatMap((field) => pathsOf(values.map((value) => member(value, [field])), [...path, field]));
}

// named returns the column with an ID, or undefined if it is a field of another index.
function named(id, fields) {
  if (id.startsWith("@")) return fields.map(indexColumn).find((column) => column.id === id);
  const path = id === "$" ? [] : id.match(/(?:\\.|[^\\.])+/gs) ?? [];
  return stateColumn(path.map((field) => field.replace(/\\(.)/gs, "$1")));
}

// usualColumns returns the fields of the index, followed by the first fields of the state that hold single values.
// It leaves out secrets, because a list is often on a screen that others see.
function usualColumns(ofState, fields, rows) {
  const isPlain = (column) => !rows.some((row) => holdsSecret(column.of(row), column.title));
  const twin = (field) => ofState.find(({ title }) => title.toLowerCase() === field.title.toLowerCase());
  const isSingle = (column) => rows.every((row) => isScalar(column.of(row))) && rows.some((row) => (column.of(row) ?? "") !== "");
  const repeatsKey = (column) => rows.every((row) => column.of(row) === row.key);
  const single = ofState.filter((column) => isSingle(column) && !repeatsKey(column));
  const all = [...fields.map((field, i) => twin(field) ?? indexColumn(field, i)), ...(single.length > 0 ? single : ofState)];
  return [...new Set(all)].filter(isPlain).slice(0, usual);
}

// columnsOf returns the columns that are chosen, and all that can be chosen. choice is null if the user has made none.
export function columnsOf(choice, fields, rows) {
  const ofState = pathsOf(rows.map(({ state }) => state), []).slice(0, offered).map(stateColumn);
  const ids = [...new Set(choice?.match(/(?:\\.|[^\\,])+/gs))].slice(0, offered);
  const chosen = choice === null ? usualColumns(ofState, fields, rows) : ids.map((id) => named(id, fields)).filter(Boolean);
  const found = [...ofState, ...fields.map(indexColumn)];
  return { chosen, all: [...found, ...chosen.filter(({ id }) => !found.some((column) => column.id === id))] };
}

// picker returns the checkboxes of the columns. It passes each new choice to choose.
export function picker({ chosen, all }, choose) {
  const ids = chosen.map(({ id }) => id);
  const toggle = (id) => choose((ids.includes(id) ? ids.filter((other) => other !== id) : [...ids, id]).join(","));
  return h("details", { id: "columns" }, h("summary", {}, "Choose the columns"),
    h("p", { class: "toggles" }, all.map(({ id, title }) =>
      h("label", { class: "check" }, h("input", { type: "checkbox", checked: ids.includes(id), oninput: () => toggle(id) }), name(title)))));
}
