import { connect } from "/api/quern.js";
import { $, badge, capital, element, euros, event, isDenied, plural, showStatus } from "./common.js";

const perRow = 10;
const rowOf = (seat) => String.fromCharCode(65 + Math.floor(seat / perRow));
const nameOf = (seat) => rowOf(seat) + ((seat % perRow) + 1);
const meanings = { free: "free", mine: "held for you", bought: "your ticket", held: "on hold", sold: "sold" };
const noAccount = { Email: "", Cents: 0, Orders: {} };

const api = connect("/api", { onStatus: showStatus });
const buttons = []; // by seat
let map = { Customer: "", Seats: [] }; // the latest reply of Event.Look
let account = noAccount; // the latest reply of Customer.Look
let stopAccount; // ends the watch of the account
let deadline = 0; // when the holds end, on the clock of performance.now
let sent; // the purchase from the click until its order appears in the account
let unsure; // the latest purchase, if its outcome is unknown
let awaited; // the ID of the order whose outcome the customer has yet to be told

const mine = () => map.Seats.flatMap((state, seat) => (state === "mine" ? [seat] : []));
const orders = () => Object.values(account.Orders).toSorted((a, b) => Date.parse(b.Placed) - Date.parse(a.Placed));
const unfinished = () => sent ?? orders().find((order) => order.Status === "paying");

// namesOf lists seats, and shortens three or more neighbors, as in "A1, B3–B6".
function namesOf(seats) {
  const runs = [];
  for (const seat of seats) {
    if (runs.at(-1)?.at(-1) === seat - 1 && seat % perRow > 0) runs.at(-1).push(seat);
    else runs.push([seat]);
  }
  return runs.flatMap((run) => (run.length > 2 ? `${nameOf(run[0])}–${nameOf(run.at(-1))}` : run.map(nameOf))).join(", ");
}

// quote returns the purchase of the held seats. The wallet pays as much as it can.
function quote() {
  const price = mine().length * map.Cents;
  const Wallet = Math.min(account.Cents, price);
  return { Seats: mine(), Wallet, Card: price - Wallet };
}

function stateOf(seat) {
  if (map.Seats[seat] !== "sold") return map.Seats[seat];
  if (unfinished()?.Seats.includes(seat)) return "mine";
  return orders().some((order) => order.Status === "paid" && order.Seats.includes(seat)) ? "bought" : "sold";
}

// Messages

function explain(error) {
  if (error.refusal) return `${capital(error.message)}.`;
  if (isDenied(error)) return "Your session has ended. Please log in again.";
  if (error.outcome === "unknown") return "We have lost touch with the shop. This page shows the outcome once it is back.";
  return "That did not work. Please try again.";
}

// note writes into the space under a button.
function note(id, text = "", tone = "bad") {
  $(id).className = `note ${tone}`;
  $(id).textContent = text;
}

// tip shows a message that points at a button, until the next click or key.
function tip(button, text) {
  $("tip").textContent = text;
  const { left, top, bottom, width } = button.getBoundingClientRect();
  const { offsetWidth, offsetHeight, style, classList } = $("tip");
  const middle = left + width / 2;
  const x = Math.max(8, Math.min(middle - offsetWidth / 2, document.documentElement.clientWidth - offsetWidth - 8));
  const isBelow = classList.toggle("below", top < offsetHeight + 16);
  style.translate = `${x}px ${scrollY + (isBelow ? bottom + 8 : top - offsetHeight - 8)}px`;
  style.setProperty("--arrow", `${middle - x}px`);
}
for (const type of ["pointerdown", "keydown", "resize"]) addEventListener(type, () => $("tip").replaceChildren());

// Drawing

function showSeats(next) {
  const hadSeats = mine().length > 0;
  const previous = map.Customer;
  map = next;
  if (map.Customer !== previous) watchAccount();
  else if (hadSeats && mine().length === 0 && !sent && deadline - performance.now() < 2000) {
    note("buy-note", "Your time ran out, and the seats are on sale again.", "warn");
  }
  deadline = performance.now() + map.Left / 1e6;
  draw();
}

function watchAccount() {
  stopAccount?.();
  account = noAccount;
  sent = unsure = awaited = undefined;
  note("buy-note");
  if (!map.Customer) return;
  stopAccount = api.watch("/Customer/Look", map.Customer, {}, (next) => {
    account = next;
    draw();
  }, { onError: (error) => isDenied(error) || note("buy-note", explain(error)) });
}

function draw() {
  const isLoggedIn = map.Customer !== "";
  const wasInLogin = $("login").contains(document.activeElement);
  $("login").hidden = isLoggedIn;
  for (const id of ["basket", "history", "logout", "leave"]) $(id).hidden = !isLoggedIn;
  $("email").textContent = account.Email;
  $("title").textContent = map.Title;
  $("facts").textContent = `${euros(map.Cents)} a seat · ${map.Seats.filter((state) => state === "free").length} of ${map.Seats.length} free`;
  followOrder();
  drawSeats();
  drawBasket();
  drawCountdown();
  drawOrders();
  if (isLoggedIn) $("login").reset();
  if (isLoggedIn && wasInLogin) currentSeat().focus();
}

// followOrder tells the customer how the payment stands, also after a reload.
function followOrder() {
  if (account.Orders[sent?.ID]) {
    awaited = sent.ID;
    sent = undefined;
  }
  if (mine().length === 0) unsure = undefined; // a later purchase of the same seats is a new one
  awaited ??= unfinished()?.ID;
  const order = account.Orders[awaited];
  if (!order) return;
  if (order.Status === "paying") return note("buy-note", "Your seats are safe while we wait for the payment.", "calm");
  const refund = order.Wallet > 0 ? `${euros(order.Wallet)} is back in your wallet.` : "The seats are on sale again.";
  if (order.Status === "paid") note("buy-note", `Paid. ${namesOf(order.Seats)} ${order.Seats.length === 1 ? "is" : "are"} yours.`, "good");
  else note("buy-note", `The payment was not completed. ${refund}`);
  awaited = undefined;
}

function drawSeats() {
  map.Seats.forEach((_, seat) => {
    const state = stateOf(seat);
    const button = (buttons[seat] ??= addSeat(seat));
    button.className = `seat ${state}`;
    button.ariaLabel = `Seat ${nameOf(seat).replace(/\d/, " $&")}, ${meanings[state]}`; // voice control needs the number as a word
  });
}

function addSeat(seat) {
  if (seat % perRow === 0) $("seats").append(element("div", { className: "row" }, element("span", { ariaHidden: true }, rowOf(seat))));
  const button = element("button", { tabIndex: seat === 0 ? 0 : -1, onclick: () => choose(seat, button) }, (seat % perRow) + 1);
  return $("seats").lastChild.appendChild(button);
}

function drawBasket() {
  const busy = unfinished();
  const { Seats, Wallet, Card } = busy ?? quote();
  const contents = `${Seats} ${Boolean(busy)}`;
  if ($("chosen").dataset.contents !== contents) { // drawing the same again would lose the focus
    const hadFocus = $("chosen").contains(document.activeElement);
    $("chosen").dataset.contents = contents;
    $("chosen").replaceChildren(...Seats.map((seat) => {
      const button = element("button", { ariaLabel: `Release ${nameOf(seat)}`, disabled: Boolean(busy), onclick: () => choose(seat, button) }, nameOf(seat));
      return element("li", {}, button);
    }));
    if (hadFocus) ($("chosen").querySelector("button") ?? currentSeat()).focus();
  }
  $("chosen").hidden = Seats.length === 0;
  $("nothing").hidden = Seats.length > 0;
  $("count").textContent = Seats.length > 0 ? `${plural(Seats.length, "seat")} × ${euros(map.Cents)}` : "No seats yet";
  $("total").textContent = euros(Wallet + Card);
  $("balance").textContent = `Balance ${euros(account.Cents)}`;
  $("wallet").textContent = euros(Wallet);
  $("card").textContent = euros(Card);
  $("buy").ariaDisabled = Boolean(busy) || Seats.length === 0;
  $("buy").classList.toggle("busy", Boolean(busy));
  $("buy").textContent = busy ? "Paying…" : Seats.length > 0 ? `Pay ${euros(Wallet + Card)}` : "Pay";
}

function drawCountdown() {
  const seconds = Math.max(0, Math.ceil((deadline - performance.now()) / 1000));
  const isUrgent = seconds <= 60;
  $("countdown").hidden = mine().length === 0 || Boolean(unfinished());
  $("countdown").textContent = `${Math.floor(seconds / 60)}:${String(seconds % 60).padStart(2, "0")} left`;
  $("countdown").className = `badge ${isUrgent ? "urgent" : ""}`;
  if (isUrgent && !$("countdown").hidden && !$("buy-note").textContent) note("buy-note", "Less than a minute left. Pay now to keep your seats.", "warn");
}
setInterval(drawCountdown, 250);

function drawOrders() {
  $("no-orders").hidden = orders().length > 0;
  $("orders").replaceChildren(...orders().map(({ Seats, Wallet, Card, Status }) => {
    const parts = [Wallet > 0 && `${euros(Wallet)} wallet`, Card > 0 && `${euros(Card)} card`].filter(Boolean);
    const payment = Status === "canceled" ? "The payment was not completed, so you paid nothing" : parts.join(" + ");
    return element("li", { className: `card ticket ${Status}` },
      element("div", {}, element("strong", {}, namesOf(Seats)), element("small", {}, payment)),
      element("div", {}, element("strong", {}, euros(Wallet + Card)), badge(Status)));
  }));
}

// Actions

// The second click of a double click would release the seat that the first has held.
addEventListener("click", (click) => click.detail > 1 && click.stopPropagation(), { capture: true });

// choose holds a free seat, releases a held one, or says why it can do neither.
async function choose(seat, button) {
  const state = stateOf(seat);
  if (!map.Customer) return tip(button, "Log in to hold a seat.");
  if (state === "bought") return tip(button, "You have a ticket for this seat.");
  if (state === "sold") return tip(button, "This seat is sold.");
  if (state === "held") return tip(button, "Someone else is holding this seat.");
  if (unfinished()) return tip(button, "Please wait until your payment is done.");
  note("buy-note");
  button.ariaBusy = true;
  try {
    await api.call(state === "mine" ? "/Event/Release" : "/Event/Hold", event, seat);
  } catch (error) {
    if (stateOf(seat) !== "mine" || state === "mine") tip(buttons[seat], explain(error)); // not after a double click
  }
  button.ariaBusy = false;
}

$("buy").onclick = async () => {
  if (unfinished()) return;
  if (mine().length === 0) return note("buy-note", "Pick a seat first.", "calm");
  const purchase = (sent = quote());
  const request = JSON.stringify(purchase);
  const idempotencyKey = unsure?.request === request ? unsure.idempotencyKey : crypto.getRandomValues(new Uint32Array(4)).join("-");
  note("buy-note");
  draw();
  try {
    purchase.ID = await api.post("/buy", purchase, { idempotencyKey });
    unsure = undefined;
  } catch (error) {
    if (error.outcome === "unknown") unsure = { request, idempotencyKey }; // paying again is then a retry
    if (error.refusal) unsure = undefined;
    sent = undefined;
    note("buy-note", explain(error));
  }
  draw();
};

$("login").onsubmit = async (submit) => {
  submit.preventDefault();
  const { email, password } = $("login").elements;
  const button = $("login").querySelector("button");
  if (button.classList.contains("busy")) return;
  button.classList.add("busy");
  note("login-note");
  password.ariaInvalid = false;
  try {
    await api.post("/login", { Email: email.value, Password: password.value }); // the seat map then names the customer
  } catch (error) {
    note("login-note", explain(error));
    password.ariaInvalid = Boolean(error.refusal);
    password.select();
  }
  button.classList.remove("busy");
};

// end calls a method that ends the session. If its reply is lost, the retry is denied, which is just as good.
async function end(method, report) {
  try {
    await api.call(method, map.Customer, {});
  } catch (error) {
    if (!isDenied(error)) return report(explain(error));
  }
  $("farewell").close();
  showSeats({ ...map, Customer: "", Seats: map.Seats.map((state) => (state === "mine" ? "held" : state)) });
  $("login").elements.email.focus();
}
$("logout").onclick = () => end("/Customer/LogOut", (text) => tip($("logout"), text));
$("leave").onclick = () => $("farewell").showModal();
$("erase").onclick = () => end("/Customer/Leave", (text) => note("erase-note", text));

// The map is one stop for the Tab key, and the arrow keys move within it.
const currentSeat = () => buttons.find((button) => button.tabIndex === 0);
$("seats").addEventListener("focusin", ({ target }) => {
  currentSeat().tabIndex = -1;
  target.tabIndex = 0;
});
$("seats").onkeydown = (press) => {
  const isTurned = buttons[0].offsetTop !== buttons[1].offsetTop; // as on a phone
  const [right, down] = isTurned ? [perRow, -1] : [1, perRow];
  const step = { ArrowLeft: -right, ArrowRight: right, ArrowUp: -down, ArrowDown: down }[press.key];
  if (!step) return;
  press.preventDefault();
  buttons[buttons.indexOf(press.target) + step]?.focus();
};

api.watch("/Event/Look", event, {}, showSeats);
