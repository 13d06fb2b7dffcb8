// The list of a kind's grains, which can be searched and counted. The address holds the whole view:
//
//   kind, prefix            the grains whose keys begin with the prefix
//   index, where, backward  or the grains that an index finds; where occurs once for each condition
//   count, sum, by          whether to count the matches, the field to add up, and the field to group by
//   columns, after          the columns, and the cursor of the page
import { isDenied, signedIn } from "./api.js";
import { columnsOf, picker } from "./columns.js";
import { choice, conditionOf, controls, entered, fieldOf, fieldsOf, textBox } from "./conditions.js";
import { h, noCard, submitted, table } from "./dom.js";
import { cell, isNumber, lineCell, oneLine, parse } from "./fields.js";
import { errorText, keyLink, listHash, name, plural } from "./format.js";
import { historyLink } from "./history.js";
import { kindLink } from "./library.js";
import { heading, pager } from "./parts.js";
import * as search from "./search.js";

const shownGroups = 100;

const digits = new Intl.NumberFormat("en");
const whole = (n) => digits.format(BigInt(n));

const indexesOf = (of, declared) => declared.find((kind) => kind.name === of.get("kind"))?.indexes?.filter(({ valueType }) => valueType) ?? [];

const indexOf = (of, declared) => indexesOf(of, declared).find((index) => index.name === of.get("index"));

// changed returns an address with other values for some parameters. An empty list removes a parameter.
function changed(of, parameters) {
  const query = new URLSearchParams(of);
  for (const [parameter, values] of Object.entries(parameters)) {
    query.delete(parameter);
    for (const value of [values].flat()) query.append(parameter, value);
  }
  return listHash(query);
}

// successor returns the address of the list for an address that begins with #/index, as in bookmarks.
export function successor(of) {
  const [kind, index = ""] = (of.get("index") ?? "").split("/");
  const bounds = of.get("value") ? { value: "=" } : { from: ">=", to: "<=" };
  const where = Object.entries(bounds).filter(([field]) => of.get(field)).map(([field, operator]) => operator + of.get(field));
  return changed({ kind, index }, { where });
}

// directory returns the card with which other views lead to the lists.
export const directory = (declared) => (declared.length === 0 ? noCard() :
  h("section", { id: "lists" }, h("h2", {}, "Browse a kind"),
    h("p", { class: "links" }, declared.map((kind) => kindLink(declared, kind.name)))));

// grains returns the view. It starts the requests that the address calls for, which call show as they make progress.
export function grains(of, declared, hasHistory, show) {
  const index = indexOf(of, declared);
  const fields = fieldsOf(index);
  search.start(of, index, show);
  return [
    heading(name(of.get("kind") ?? ""), { trail: [h("a", { href: "#/keys" }, "Keys")] }),
    h("section", {}, sources(of, indexesOf(of, declared), fields), form(of, fields, show), outcome(of, fields, show)),
    groups(of, fields),
    list(of, fields, hasHistory, show),
  ];
}

// sources returns the choice between the keys and the indexes. Another index keeps the conditions that it can test.
function sources(of, indexes, fields) {
  const toggle = (index) => {
    const own = fieldsOf(index);
    const fits = (text) => {
      const field = fieldOf(conditionOf(text), fields);
      return own.some(({ title, type }) => title === field?.title && type === field.type);
    };
    const hash = changed(of, {
      index: index?.name ?? [], where: of.getAll("where").filter(fits), prefix: [], backward: [], count: [], sum: [], by: [], after: [],
    });
    const title = !index ? "Key" : index.fields?.length ? `${index.name}: ${index.fields.join(", ")}` : index.name;
    return h("button", { type: "button", "aria-pressed": String((index?.name ?? "") === (of.get("index") ?? "")), onclick: () => {
      location.hash = hash;
    } }, name(title));
  };
  return (indexes.length > 0 || Boolean(of.get("index"))) && h("p", { class: "toggles" }, "Search by", [undefined, ...indexes].map(toggle));
}

function form(of, fields, show) {
  const indexed = Boolean(of.get("index"));
  const options = (none, some) => [["", none], ...some.map(({ id, title }) => [id, title])];
  const menu = (label, parameter, all) => h("label", {}, label, choice({ name: parameter }, all, of.get(parameter) ?? ""));
  const numbers = fields.filter(({ type }) => ["int", "uint", "float"].includes(type));
  const submit = (data) => {
    const filled = (parameter) => data.get(parameter) || [];
    const hash = changed(of, {
      prefix: data.get("prefix")?.trim() || [], where: entered(data, fields), backward: filled("backward"),
      count: indexed ? "true" : [], sum: filled("sum"), by: filled("by"), after: [],
    });
    if (hash !== location.hash) history.pushState(null, "", hash);
    search.forget();
    show();
    focusOutcome();
  };
  // The key makes the form show a search that was set by a link.
  return h("form", { id: "query", "data-key": `${fields.length} ${changed(of, { columns: [], after: [] })}`, onsubmit: submitted(submit) },
    !indexed ? h("label", {}, "Key starts with", textBox({ name: "prefix", value: of.get("prefix") })) : [
      controls(fields, of.getAll("where").map(conditionOf)),
      (numbers.length > 0 || of.has("sum")) && menu("Add up", "sum", options("nothing", numbers)),
      menu("Group by", "by", options("nothing", fields)),
      menu("Order", "backward", [["", "ascending"], ["true", "descending"]]),
    ],
    h("button", { class: "strong" }, indexed ? "Search and count" : "Search"));
}

const focusOutcome = () => document.getElementById("outcome").focus();

function explain(error, of) {
  if (error.reason === "INDEX_NOT_READY") return `The index is not ready: ${error.message}. Search again later.`;
  if (!isDenied(error)) return `The search has failed: ${error.message}`;
  if (!signedIn() || !error.message.startsWith("read ")) return errorText(error);
  return `${errorText(error)} ${of.get("index") ? "An index covers all keys, so search by key if you may read only some." :
    "If you may read only some keys, enter their beginning."}`;
}

function countSentence({ running, canceled, result }, of, fields) {
  if (running) return "Counting …";
  if (canceled) return "The count was canceled.";
  if (!result) return "";
  const sum = of.get("sum") ? `. Sum of ${titleOf(of.get("sum"), fields)}: ${result.floatSum ?? whole(result.sum)}` : "";
  return `${whole(result.count)} ${result.count === 1n ? "match" : "matches"}${sum}.`;
}

const titleOf = (id, fields) => fieldOf({ field: id }, fields)?.title ?? id;

function pageSentence({ running, canceled, result }, of) {
  if (running) return "Searching …";
  if (canceled) return "The search was canceled, so the list may be incomplete.";
  if (!result) return "";
  if (result.rows.length > 0) return `${plural(result.rows.length, "grain")} on this page.`;
  if (of.has("after")) return "There are no more grains.";
  const hasBlank = of.getAll("where").some((text) => /^\s|\s$/.test(conditionOf(text).value));
  return `No grains found.${hasBlank ? " A value that you have entered begins or ends with a blank, which counts." : ""}`;
}

// outcome returns the lines below the form, which say what the requests are doing or why they have failed.
function outcome(of, fields, show) {
  const [page, totals] = [search.page.state, search.totals.state];
  const errors = new Set([page.error, totals.error].filter(Boolean).map((error) => explain(error, of)));
  const cancel = () => {
    search.cancel();
    show();
    focusOutcome();
  };
  return h("div", { class: "toggles" },
    h("div", { id: "outcome", role: "status", tabindex: -1, "data-start": of.has("after") || of.has("count") },
      h("strong", {}, name(countSentence(totals, of, fields))), " ", pageSentence(page, of),
      [...errors].map((text) => h("p", { class: "bad" }, name(text)))),
    (page.running || totals.running) && h("button", { type: "button", onclick: cancel }, "Cancel"));
}

// groups returns the totals of the groups. Each leads to the list of its grains.
function groups(of, fields) {
  const [all, by, sum] = [search.totals.state.result?.groups, of.get("by"), of.get("sum")];
  if (!by || !all?.length) return noCard();
  const others = of.getAll("where").filter((text) => conditionOf(text).field !== by);
  const row = (group) => {
    const parsed = parse(group.value);
    const value = Array.isArray(parsed) ? parsed[0] : group.value.slice(1, -1); // the latter is a number
    const condition = `${by}=${typeof value === "string" ? value : JSON.stringify(value)}`;
    const link = h("a", { href: changed(of, { where: [...others, condition], by: [], after: [] }) }, cell(value));
    return [link, whole(group.count), ...(sum ? [group.floatSum?.toString() ?? whole(group.sum)] : [])];
  };
  const numbers = ["Matches", ...(sum ? [`Sum of ${titleOf(sum, fields)}`] : [])].map((title) => ({ title, number: true }));
  const caption = all.length > shownGroups ? `The first ${shownGroups} of ${whole(all.length)} groups.` : `${plural(all.length, "group")}.`;
  return h("section", {}, table("groups", `${caption} Open a group to see its grains.`, [titleOf(by, fields), ...numbers], all.slice(0, shownGroups).map(row)));
}

function list(of, fields, hasHistory, show) {
  const { rows = [], next } = search.page.state.result ?? {};
  const links = pager(next && changed(of, { after: next }), of.has("after") && changed(of, { after: [] }));
  if (rows.length === 0) return links ? h("section", {}, links) : noCard();

  const kind = of.get("kind");
  const columns = columnsOf(of.get("columns"), fields, rows);
  const choose = (ids) => {
    history.replaceState(null, "", changed(of, { columns: ids }));
    show();
  };
  const headings = columns.chosen.map((column) => ({ title: column.title, content: name(column.title), number: rows.some((row) => isNumber(column.of(row))) }));
  const order = of.get("index") ? "A grain is listed and counted once for each value that it has in the index. " : "";
  const cells = (row) => [
    [oneLine(keyLink(kind, row.key), row.key), row.state === undefined && h("span", { class: "bad" }, " (no readable state)")],
    ...columns.chosen.map((column) => lineCell(column.of(row))),
    hasHistory && historyLink({ kind, key: row.key }, "History"),
  ];
  return h("section", {}, picker(columns, choose),
    table("grains", `${order}Open a key to see all its fields and its collections.`, ["Key", ...headings, "Past states"], rows.map(cells)),
    links);
}
