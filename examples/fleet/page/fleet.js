import { connect } from "/api/quern.js";

const [width, height, block] = [2400, 1800, 200]; // meters
const $ = (id) => document.getElementById(id);
const markers = new Map(); // by courier

// A call waits for a rate limit unless its timeout would pass first, so a short timeout lets the page report the limit.
const api = connect("/api", { onStatus: showStatus, timeout: 15_000 });
const me = await api.post("/login", {});
api.watch("/Fleet/Dashboard", "city", {}, showDashboard);
followDeliveries();

function followDeliveries() {
  $("deliveries").replaceChildren();
  api.follow("/Fleet/deliveries", "city", showDelivery, {
    onError: (error) => (error.reason === "CURSOR_TRIMMED" ? followDeliveries() : report(error)), // after a long sleep
  });
}

// An order keeps its ID until its outcome is known, so a second click, a retry or a reload cannot place it twice.
let unsettled = JSON.parse(sessionStorage.getItem("unsettled"));
let isOrdering = false;
const keep = () => sessionStorage.setItem("unsettled", JSON.stringify(unsettled));
const drawButton = () => ($("order").textContent = unsettled ? "Try again" : "Order a delivery");

drawButton();
if (unsettled) report({ outcome: "unknown" });

async function order(click, x, y) {
  if (isOrdering || click.detail > 1) return; // a double click is one order
  const corner = (meters, size) => Math.min(Math.max(Math.round(meters / block) * block, block), size - block);
  const isRetry = unsettled !== null;
  unsettled ??= { id: crypto.getRandomValues(new Uint32Array(4)).join("-"), to: { X: corner(x, width), Y: corner(y, height) } };
  keep();
  isOrdering = true;
  note("Ordering…");
  try {
    await api.call("/Order/Place", unsettled.id, unsettled.to, { idempotencyKey: unsettled.id });
    unsettled = null;
    note("Your order is on the map.");
  } catch (error) {
    if (error.refusal || (error.outcome !== "unknown" && !isRetry)) unsettled = null;
    report(error);
  }
  keep();
  isOrdering = false;
  drawButton();
}

function cancel(id) {
  api.call("/Order/Cancel", id, {}).then(() => note("Your order is canceled."), report);
}

function report(error) {
  if (error.outcome === "unknown") note("There is no answer, so it may have worked. It is safe to try again.");
  else if (error.status === 429) note(`Too many orders. Try again in ${Math.ceil(error.retryAfter / 1000)} s.`);
  else note(`Sorry, ${error.message}.`);
}

$("order").onclick = (click) => order(click, Math.random() * width, Math.random() * height);
$("map").onclick = (click) => {
  const { x, y } = new DOMPoint(click.clientX, click.clientY).matrixTransform($("map").getScreenCTM().inverse());
  order(click, x, y);
};

// Drawing

function showStatus(status) {
  document.body.className = status;
  $("status").textContent = status === "live" ? "Live" : "Reconnecting…";
}

function showDashboard(reply) {
  const [couriers, orders, watching] = [reply.Couriers ?? [], reply.Orders ?? [], reply.Watching ?? []];
  $("delivered").textContent = reply.Delivered;
  $("underway").textContent = orders.filter((o) => o.Courier).length;
  $("km").textContent = reply.Km.toFixed(1);
  $("watching").textContent = `${watching.length} watching`;
  couriers.forEach(move);
  list("watchers", watching.toSorted((a, b) => (b === me) - (a === me)).slice(0, 4), (user) => html("li", {}, nameOf(user)));
  list("leaders", couriers, ({ Name, Score }) => html("li", {},
    paint(Name, html("i", { ariaHidden: true }, Name[0])), html("span", {}, Name), html("small", {}, `${Score.Km.toFixed(1)} km`), html("b", {}, Score.Deliveries)));
  list("pins", orders, ({ To, Courier, Customer }) => paint(Courier, svg("g", { transform: `translate(${To.X} ${To.Y})` },
    svg("path", { d: "M0 0l-24-38a29 29 0 1 1 48 0zm0-44a10 10 0 1 0-.1 0z" }), svg("text", { y: 48 }, nameOf(Customer)))));
  list("mine", orders.filter((o) => o.Customer === me), ({ ID, Courier }) => html("li", {},
    html("span", {}, Courier ? `${Courier} is on the way` : "Waiting for a courier"), html("button", { onclick: () => cancel(ID) }, "Cancel")));
}

function move({ Name, Last }) {
  if (!markers.has(Name)) {
    markers.set(Name, $("couriers").appendChild(paint(Name, svg("g", {}, svg("circle", { r: 46 }), svg("text", { y: 16 }, Name[0])))));
    const line = $("trails").appendChild(paint(Name, svg("polyline", {})));
    // The marker is still moving toward the last point, so the line omits it.
    api.watch("/Courier/Trail", Name, {}, (trail) => line.setAttribute("points", (trail ?? []).slice(0, -1).map(({ X, Y }) => `${X},${Y}`).join(" ")));
  }
  markers.get(Name).style.translate = `${Last.X}px ${Last.Y}px`;
}

function showDelivery({ Seq, Time, Value }) {
  $("deliveries").prepend(html("li", { value: Seq },
    html("span", {}, `${Value.Courier} → ${nameOf(Value.Customer)}`), html("small", {}, new Date(Time).toLocaleTimeString("en-GB"))));
  $("deliveries").children[6]?.remove();
  if (Value.Customer === me && !unsettled) note(`${Value.Courier} has delivered your order.`); // a warning about another order stays
}

// list draws items only if they have changed, so that a button keeps its focus while couriers move.
function list(id, items, draw) {
  const json = JSON.stringify(items);
  if ($(id).drawn === json) return;
  $(id).drawn = json;
  $(id).replaceChildren(...items.map(draw));
}

function note(text) {
  $("note").textContent = text;
}

function nameOf(user) {
  return user === me ? "You" : user.replace(/^guest-(...).*/, "Guest $1");
}

// paint gives an element the color of a courier, if there is one.
function paint(courier, element) {
  if (courier) element.style.setProperty("--color", `var(--courier-${courier.charCodeAt(0) % 6})`);
  return element;
}

function html(name, properties, ...children) {
  const element = Object.assign(document.createElement(name), properties);
  element.append(...children);
  return element;
}

function svg(name, attributes, ...children) {
  const element = document.createElementNS($("map").namespaceURI, name);
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, value);
  element.append(...children);
  return element;
}
