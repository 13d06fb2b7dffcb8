// The conditions of a search by an index: in the address, in the form, and in a request.
// The address writes a condition as `quern grain find --where` does, such as Due<2030-01-01.
import { h } from "./dom.js";
import { name, timeOf } from "./format.js";

// fieldsOf returns the fields of an index's values. Each has the ID by which a request names it, a title and a type.
export function fieldsOf(index) {
  const types = index?.valueType.split(",") ?? [];
  return types.map((type, i) => {
    const own = index.fields?.[i];
    return { id: own ?? String(i + 1), title: own ?? (types.length > 1 ? `Field ${i + 1}` : index.name), type };
  });
}

// conditionOf parses a condition of the address. A text without an operator is left for the node to refuse.
export function conditionOf(text) {
  const [, field, operator, value] = text.match(/^([^=!<>^]*)(!=|<=|>=|\^=|[=<>])(.*)$/s) ?? [text, text, "?", ""];
  return { field, operator, value };
}

// fieldOf returns the field of a condition, or undefined if the index has no such field.
export const fieldOf = ({ field }, fields) => (field === "" && fields.length === 1 ? fields[0] : fields.find(({ id }) => id === field));

// requested returns a condition as the node reads it. Text is quoted, so that its own quotes and brackets remain text.
export function requested(condition, fields) {
  const type = fieldOf(condition, fields)?.type;
  let { value } = condition;
  if (type === "string") value = JSON.stringify(value);
  if (type === "time") value = timeOf(value);
  return { ...condition, value };
}

const numberOperators = { ">=": "is at least", "<=": "is at most", "=": "is", "!=": "is not", ">": "is above", "<": "is below" };

// For each type, the operators with their words, and the operators of the rows that the form always has. A time
// offers only the operators that treat a date as a whole day.
const types = {
  string: { rows: ["="], operators: { "=": "is", "!=": "is not", "^=": "starts with", empty: "is empty", filled: "is not empty" } },
  bool: { rows: ["="], operators: { "=": "is" } },
  int: { rows: [">=", "<="], operators: numberOperators },
  uint: { rows: [">=", "<="], operators: numberOperators },
  float: { rows: [">=", "<="], operators: numberOperators },
  time: { rows: [">=", "<"], operators: { ">=": "is on or after", "<": "is before" }, placeholder: "YYYY-MM-DD", note: " (UTC)" },
};
const unknownType = { rows: [], operators: {} };

// An empty box means no condition, so the comparisons with the empty text are operators of their own.
const withoutValue = { empty: "=", filled: "!=" };

// choice returns a list of options, which are pairs of a value and its text. The list always has the selected value.
export function choice(properties, options, selected, text = selected) {
  const all = options.some(([value]) => value === selected) ? options : [...options, [selected, text]];
  return h("select", properties, all.map(([value, words]) => h("option", { value, selected: value === selected }, words)));
}

export const textBox = (properties) => h("input", { autocomplete: "off", autocapitalize: "off", spellcheck: "false", dir: "auto", ...properties });

// row returns the controls of a condition. The value is undefined if the row is not in use.
function row({ id, title, type }, { operator, value }, i) {
  const { operators, placeholder } = types[type] ?? unknownType;
  const label = i > 0 ? `${title}, condition ${i + 1}` : title;
  const special = type === "string" && value === "" && Object.keys(withoutValue).find((key) => withoutValue[key] === operator);
  return h("div", { class: "condition" },
    h("input", { type: "hidden", name: "field", value: id }),
    choice({ name: "operator", "aria-label": `Comparison of ${label}` }, Object.entries(operators), special || operator, numberOperators[operator]),
    type === "bool" ?
      choice({ name: "value", "aria-label": label }, [["", "any"], ["true", "yes"], ["false", "no"]], value ?? "") :
      textBox({ name: "value", "aria-label": label, value, placeholder }));
}

function group(field, conditions) {
  const { rows, note } = types[field.type] ?? unknownType;
  const unused = rows.filter((operator) => !conditions.some((condition) => condition.operator[0] === operator[0]));
  const all = [...conditions, ...unused.map((operator) => ({ operator }))].slice(0, Math.max(rows.length, conditions.length));
  all.sort((a, b) => a.operator.startsWith("<") - b.operator.startsWith("<")); // the upper bound comes last
  return h("fieldset", {}, h("legend", {}, name(field.title), note), all.map((condition, i) => row(field, condition, i)));
}

// controls returns the controls for each field of an index. It shows every condition, even one that names no field.
export function controls(fields, conditions) {
  const strays = conditions.filter((condition) => !fieldOf(condition, fields));
  return h("div", { class: "conditions" },
    fields.map((field) => group(field, conditions.filter((condition) => fieldOf(condition, fields) === field))),
    strays.map((condition) => group({ id: condition.field, title: condition.field || "Value" }, [condition])));
}

// entered returns the conditions in a form's data, as the address has them.
export function entered(form, fields) {
  const [operators, values] = [form.getAll("operator"), form.getAll("value")];
  return form.getAll("field").flatMap((field, i) => {
    if (Object.hasOwn(withoutValue, operators[i])) return [field + withoutValue[operators[i]]];
    const value = fieldOf({ field }, fields)?.type === "string" ? values[i] : values[i].trim();
    return value === "" ? [] : [field + operators[i] + value];
  });
}
