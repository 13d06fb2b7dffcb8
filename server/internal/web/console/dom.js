// Helpers that create elements and update them without disturbing the user.

// h creates an element. Properties that begin with "on" are event handlers; the others are
// attributes. A child that is not an element becomes a text node and is never parsed as HTML.
export function h(name, properties, ...children) {
  const element = document.createElement(name);
  for (const [key, value] of Object.entries(properties ?? {})) {
    if (value === undefined || value === null || value === false) continue;
    if (key.startsWith("on")) element[key] = value;
    else setAttribute(element, key, value === true ? "" : value);
  }
  element.append(...children.flat(Infinity).filter(isContent));
  return element;
}

const isContent = (child) => ![undefined, null, false, ""].includes(child);

function setAttribute(element, name, value) {
  if (name === "style") element.style.cssText = value; // the Content-Security-Policy forbids setting the attribute
  else element.setAttribute(name, value);
}

// patch replaces the children of an element. Existing children of the same type are updated in
// place, so they keep their focus and any text that the user has typed. A child whose attribute
// data-key has changed is replaced instead.
export function patch(element, ...children) {
  patchChildren(element, h("div", {}, ...children));
}

// patchChildren moves only the children that the element lacks. If it first took all options out of
// a <select>, the browser would select each of them in turn, and the last one would stay selected.
function patchChildren(element, model) {
  const fresh = [...model.childNodes];
  const old = [...element.childNodes];
  fresh.forEach((child, i) => (old[i] ? patchNode(old[i], child) : element.append(child)));
  old.slice(fresh.length).forEach((child) => child.remove());
}

const handlers = ["onclick", "onsubmit", "oninput"];

function patchNode(old, fresh) {
  if (old.nodeName !== fresh.nodeName || old.dataset?.own !== fresh.dataset?.own || old.dataset?.key !== fresh.dataset?.key) {
    old.replaceWith(fresh);
    return;
  }
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== fresh.data) old.data = fresh.data;
    return;
  }
  for (const { name } of [...old.attributes]) {
    if (!fresh.hasAttribute(name) && name !== "open") old.removeAttribute(name); // keep <details> open
  }
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) !== value) setAttribute(old, name, value);
  }
  for (const name of handlers) old[name] = fresh[name];
  if (old.type === "checkbox") old.checked = fresh.checked; // after a click, the attribute has no effect
  if (old.dataset.own === undefined) patchChildren(old, fresh); // a chart manages its own children
}

const orders = new Map();

// steady keeps the order of a list while it is hovered or focused, so that a row does not move just
// as the user clicks it. name is the id of the list's element. If the user can sort the list, sorting
// names the current choice.
export function steady(name, items, keyOf, sorting) {
  const list = document.getElementById(name);
  const last = orders.get(name);
  if (list?.matches(":hover, :focus-within") && last && last.sorting === sorting) {
    const position = (item) => (last.order.includes(keyOf(item)) ? last.order.indexOf(keyOf(item)) : last.order.length);
    items = [...items].sort((a, b) => position(a) - position(b));
  }
  orders.set(name, { order: items.map(keyOf), sorting });
  return items;
}

// table creates a table, and hides the columns that are empty. On a narrow screen, each cell is labeled with its
// column's heading. A column is a heading, or an object with these fields: title; content, which is shown instead of
// the title; number, which aligns the cells to the right; sort, which is called to sort by the column; and sorted, which
// is the value of aria-sort.
export function table(id, caption, columns, rows) {
  columns = columns.map((column, i) => ({
    ...(typeof column === "string" ? { title: column } : column),
    hidden: !rows.some((cells) => [cells[i]].flat(Infinity).some((part) => isContent(part) && part !== "–")),
  }));
  return h("table", { id, role: "table" },
    caption && h("caption", {}, caption),
    h("thead", { role: "rowgroup" }, h("tr", { role: "row" }, columns.map(({ title, content, number, sort, sorted, hidden }) =>
      h("th", { role: "columnheader", scope: "col", class: number && "number", "aria-sort": sorted, hidden },
        sort ? h("button", { type: "button", onclick: sort }, title) : content ?? title)))),
    h("tbody", { role: "rowgroup" }, rows.map((cells) => h("tr", { role: "row" }, columns.map(({ title, number, hidden }, i) =>
      h("td", { role: "cell", class: number && "number", "data-name": title, hidden }, cells[i]))))));
}

// numeric returns columns that are aligned to the right.
export const numeric = (...titles) => titles.map((title) => ({ title, number: true }));

// noCard stands in for a card that has nothing to show. It keeps the positions of the following cards, so that patch
// leaves their focus and their text alone.
export const noCard = () => h("section", { hidden: true });

// closest returns the nearest element around an event's target that matches a selector, or null.
export const closest = ({ target }, selector) => target.closest(selector);

// submitted returns a handler that passes a form's data and the form itself to action.
export const submitted = (action) => async (event) => {
  event.preventDefault();
  await action(new FormData(event.target), event.target);
};

// ask shows a confirmation dialog. It resolves to the values of the fields, or to null if the user cancels it or leaves the page.
export function ask(question, explanation, action, fields = [], dismiss = "Cancel") {
  return new Promise((resolve) => {
    const inputs = fields.map(({ label, ...properties }) => ({ label, input: h("input", { required: true, ...properties }) }));
    const dialog = h("dialog", { "aria-labelledby": "question" },
      h("form", { method: "dialog", onsubmit: () => dialog.close("yes") },
        h("h2", { id: "question" }, question),
        h("p", {}, explanation),
        inputs.map(({ label, input }) => h("label", {}, label, input)),
        h("p", { class: "buttons" },
          h("button", { type: "button", onclick: () => leave() }, dismiss),
          h("button", { class: "strong" }, action))));
    const leave = () => dialog.close("");
    addEventListener("hashchange", leave);
    dialog.addEventListener("close", () => {
      removeEventListener("hashchange", leave);
      dialog.remove();
      resolve(dialog.returnValue === "yes" ? inputs.map(({ input }) => input.value) : null);
    });
    document.body.append(dialog);
    dialog.showModal();
  });
}
