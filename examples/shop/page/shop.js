import { connect } from "/api/quern.js";

const event = "gala";
const $ = (id) => document.getElementById(id);
const element = (name, properties) => Object.assign(document.createElement(name), properties);
const euros = (cents) => (cents / 100).toLocaleString("en", { style: "currency", currency: "EUR" });
const report = (error) => ($("problem").textContent = error?.message ?? "");
const api = connect("/api", { onStatus: (status) => ($("status").textContent = status === "live" ? "Live" : "Reconnecting…") });

let balance = 0;
let basket = { Event: event, Seats: [], Cents: 0 };
let buying = false;
let nextRefresh;

// act runs what the customer has asked for, and shows any error.
const act = (action) => async (click) => {
  click.preventDefault();
  await action().then(() => report(), report);
};

function showSeats({ Title, Cents, Seats }) {
  $("title").textContent = Title;
  Seats.forEach((status, seat) => {
    const button = $("seats").children[seat] ?? $("seats").appendChild(element("button", { textContent: seat + 1 }));
    Object.assign(button, { className: status, ariaLabel: `Seat ${seat + 1}, ${status}`, disabled: status !== "free" });
    button.onclick = act(() => api.call("/Event/Hold", event, seat));
  });
  const mine = Seats.flatMap((status, seat) => (status === "mine" ? [seat] : []));
  basket = { Event: event, Seats: mine, Cents: mine.length * Cents };
  showBasket();
}

function showBasket() {
  const n = basket.Seats.length;
  $("buy").disabled = buying || n === 0;
  $("buy").textContent = buying ? "Buying…" : n === 0 ? "Choose your seats" : `Buy ${n} for ${euros(basket.Cents)}`;
}

async function buy() {
  buying = true;
  showBasket();
  try {
    await api.post("/buy", { ...basket, Credit: Math.min(balance, basket.Cents) });
  } finally {
    buying = false;
    showBasket();
  }
  await showAccount();
}

// showAccount lists the orders, and does so again while one of them is unpaid. It returns the customer.
async function showAccount() {
  const { Customer, Orders } = await api.post("/account");
  const orders = (Orders ?? []).toSorted((a, b) => Date.parse(b.Placed) - Date.parse(a.Placed));
  $("orders").replaceChildren(...orders.map(({ Seats, Cents, Status }) => {
    const line = element("li", { textContent: `Seats ${Seats.map((seat) => seat + 1).join(", ")} · ${euros(Cents)}` });
    line.append(element("span", { className: Status, textContent: Status }));
    return line;
  }));
  clearTimeout(nextRefresh);
  if (orders.some((order) => order.Status === "unpaid")) nextRefresh = setTimeout(() => showAccount().catch(report), 1000);
  return Customer;
}

$("buy").onclick = act(buy);
$("login").onsubmit = act(async () => {
  const { email, password } = $("login").elements;
  await api.post("/login", { Email: email.value, Password: password.value });
  location.reload();
});

api.watch("/Event/Look", event, {}, showSeats, { onError: report });

const customer = await showAccount();
$(customer ? "account" : "login").hidden = false;
if (customer) {
  api.watch("/Customer/Balance", customer, {}, (cents) => ($("balance").textContent = euros((balance = cents))), { onError: report });
  $("logout").onclick = act(async () => {
    await api.post("/logout");
    location.reload();
  });
  $("leave").onclick = act(async () => {
    if (!confirm("Erase your account and your wallet?")) return;
    await api.call("/Customer/Leave", customer, {});
    location.reload();
  });
}
