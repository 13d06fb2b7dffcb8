import { connect } from "/api/quern.js";
import { $, badge, element, euros, event, showStatus } from "./common.js";

const api = connect("/api", { onStatus: showStatus });
let map; // the latest reply of Event.Look
let sales; // the latest reply of Customer.Sales
let stopSales; // ends the watch of the sales

function showTotals(totals) {
  const [paid, ...others] = ["paid", "paying", "canceled"].map((status) => {
    const row = { status, orders: 0, seats: 0, wallet: 0, card: 0 };
    for (const { Value, Count, Sum } of totals.filter((total) => total.Value.Status === status)) {
      row.orders = Count;
      row[Value.Name] = Sum;
    }
    return row;
  });
  const revenue = paid.wallet + paid.card;
  const count = (...states) => map.Seats.filter((state) => states.includes(state)).length;
  $("revenue").textContent = euros(revenue);
  $("split").textContent = `${euros(paid.card)} of it by card`;
  $("sold").textContent = `${paid.seats} of ${map.Seats.length}`;
  $("rest").textContent = `${count("held", "mine")} on hold, ${count("free")} free`;
  $("paid").textContent = paid.orders;
  $("average").textContent = paid.orders ? `${euros(revenue / paid.orders)} on average` : "None yet";
  $("rows").replaceChildren(...[paid, ...others].map(({ status, orders, seats, wallet, card }) => element("tr", {},
    element("th", { scope: "row" }, badge(status)),
    element("td", {}, orders),
    element("td", {}, seats),
    element("td", { className: "wide" }, euros(wallet)),
    element("td", { className: "wide" }, euros(card)),
    element("td", {}, euros(wallet + card)))));
}

function draw() {
  $("title").textContent = map.Title;
  if (sales?.Organizer) showTotals(sales.Totals ?? []);
  $("sales").hidden = !sales?.Organizer;
  $("closed").hidden = !sales || sales.Organizer;
  $("anonymous").hidden = map.Customer !== "";
  $("appoint").hidden = map.Customer === "";
  $("command").textContent = `quern grain call Customer/Appoint ${map.Customer} true`;
}

function showSales(next) {
  sales = next;
  draw();
}

function watchSales() {
  const close = () => showSales({ Organizer: false });
  stopSales?.();
  sales = undefined;
  if (map.Customer) stopSales = api.watch("/Customer/Sales", map.Customer, {}, showSales, { onError: close });
  else close();
}

api.watch("/Event/Look", event, {}, (next) => {
  const previous = map?.Customer;
  map = next;
  if (map.Customer !== previous) watchSales();
  draw();
});
