import { connect } from "/api/quern.js";

const $ = (id) => document.getElementById(id);
const room = new URLSearchParams(location.search).get("room") || "lobby";

let me = ""; // the name under which this browser is logged in
let members = [];
let first = 0; // the sequence number of the first line on the page

// Talking to the node.

const api = connect("/api", { onStatus: (status) => showStatus(status === "live" ? "Live" : "Reconnecting…") });

// call calls a method of the room, exactly once. The browser's cookie tells the node who is calling.
const call = (method, request) => api.call(`/Room/${method}`, room, request);

// follow shows the latest lines, and then each new line.
async function follow() {
  const latest = await call("History", 0);
  $("lines").replaceChildren();
  prepend(latest);
  scrollDown();
  api.follow("/Room/lines", room, append, { after: latest.at(-1), onError(error) {
    if (error.reason === "CURSOR_TRIMMED" || error.reason === "CURSOR_AHEAD") {
      follow().catch(report); // the page's lines no longer connect to the feed, so start again
    } else {
      showStatus("Disconnected");
      report(error);
    }
  } });
}

async function start() {
  me = await api.post("/me", {});
  await follow();
  api.watch("/Room/Who", room, {}, showMembers, { onError: report });
}

function showMembers(names) {
  members = names;
  $("members").replaceChildren(...names.map((name) => element("li", "", avatar(name), element("bdi", "", name))));
  const joined = names.includes(me);
  const form = $(joined ? "post" : me ? "join" : "login");
  const appears = form.hidden;
  for (const id of ["login", "join", "post"]) $(id).hidden = $(id) !== form;
  $("leave").hidden = !joined;
  $("logout").hidden = !me;
  $("join").elements[0].textContent = `Join as ${me}`;
  $("post").elements.text.placeholder = `Write as ${me}`;
  if (appears) form.elements[0].focus();
}

// post sends one line at a time, so that a retry cannot change the order of a user's lines.
const post = inTurn((text, unsent) => call("Post", text).finally(() => unsent.remove()));

// inTurn returns a function whose calls of f run one after another.
function inTurn(f) {
  let last = Promise.resolve();
  return (...args) => (last = last.then(() => f(...args)).catch(report));
}

// Showing the room.

// element creates an element. Strings among the children become text nodes, and never markup.
function element(tag, className, ...children) {
  const e = Object.assign(document.createElement(tag), { className });
  e.append(...children);
  return e;
}

function avatar(name) {
  const e = element("span", "avatar", ([...name.trim()][0] ?? "?").toUpperCase());
  e.style.setProperty("--hue", [...name].reduce((hue, c) => (hue * 31 + c.codePointAt(0)) % 360, 0));
  e.ariaHidden = "true";
  return e;
}

// item returns the list item for a line. A line that is still being sent has no time.
function item({ Time, Value: { From, Text, Event } }) {
  const when = Time ? new Date(Time).toLocaleTimeString([], { timeStyle: "short" }) : "sending…";
  const about = [element("bdi", "from", From), Event ? ` ${Event}` : "", element("span", "when", when)];
  if (Event) return element("li", "event", ...about);
  const text = Object.assign(element("p", "text", Text), { dir: "auto" });
  return element("li", "line", avatar(From), element("p", "about", ...about), text);
}

function append(entry) {
  const log = $("log");
  const atEnd = log.scrollHeight - log.scrollTop - log.clientHeight < 40;
  $("lines").append(item(entry));
  if (atEnd) scrollDown();
}

function prepend(entries) {
  $("lines").prepend(...entries.map(item));
  first = entries[0]?.Seq ?? 0;
  $("earlier").hidden = first <= 1;
}

function scrollDown() {
  $("log").scrollTop = $("log").scrollHeight;
}

function showStatus(status) {
  $("status").textContent = status;
  $("status").classList.toggle("live", status === "Live");
}

function report(error) {
  $("problem").textContent = error.message;
}

// showRooms lists the rooms that this browser has visited.
function showRooms() {
  const rooms = [...new Set(["lobby", ...JSON.parse(localStorage.getItem("rooms") ?? "[]"), room])];
  localStorage.setItem("rooms", JSON.stringify(rooms));
  $("rooms").replaceChildren(...rooms.map((name) => element("li", "", Object.assign(element("a", "", element("bdi", "", name)), {
    href: `?room=${encodeURIComponent(name)}`, ariaCurrent: name === room ? "page" : null,
  }))));
  $("room").textContent = room;
  document.title = `${room} · Quern chat`;
}

// What the user does.

// onSubmit passes the values of a form's fields to handle, and empties the fields.
function onSubmit(id, handle) {
  $(id).onsubmit = async (event) => {
    event.preventDefault();
    const values = Object.fromEntries(new FormData($(id)));
    $(id).reset();
    $("problem").textContent = "";
    try {
      await handle(values);
    } catch (error) {
      report(error);
    }
  };
}

const join = () => call("Join", {}).then(() => showMembers(members));

onSubmit("login", async ({ name, password }) => {
  me = await api.post("/login", { Name: name, Password: password });
  await join();
});

onSubmit("join", join);

onSubmit("post", (values) => {
  const text = values.text.trim();
  if (!text) return;
  post(text, $("unsent").appendChild(item({ Value: { From: me, Text: text } })));
  scrollDown();
});

$("leave").onclick = () => call("Leave", {}).catch(report);
$("logout").onclick = () => api.post("/logout", {}).then(() => location.reload(), report);
$("earlier").onclick = inTurn(async () => first > 1 && prepend(await call("History", first)));

showRooms();
start().catch(report);
