// The page: its views, and how they stay up to date.
import { Refusal, activity, signIn, signedIn } from "./api.js";
import { draw } from "./charts.js";
import { ask, h, renew } from "./dom.js";
import { clock, name } from "./format.js";
import * as keys from "./keys.js";
import * as nodes from "./nodes.js";
import { overview } from "./overview.js";

const every = 2000; // milliseconds
const view = document.getElementById("view");
const away = document.getElementById("away");
const sign = document.getElementById("sign");

// What the page knows. answer is the last one of the node, read the key that is looked at, found what
// a search has found, said what came of a change.
const known = { answer: undefined, denied: undefined, read: undefined, found: undefined, said: undefined };

const place = () => {
  const [path, query] = (location.hash.slice(1) || "/").split("?");
  return { path, of: new URLSearchParams(query) };
};

function show() {
  const { path, of } = place();
  const { answer, denied, read, found, said } = known;
  const parts = [h("p", { role: "status", class: said?.bad ? "said bad" : "said" }, said?.text)];
  if (path === "/key") {
    const [kind, key] = [of.get("kind") ?? "", of.get("key") ?? ""];
    parts.push(keys.key(read?.kind === kind && read.key === key ? read : { kind, key }, act));
  } else if (path === "/keys") {
    parts.push(keys.search(found?.text === (of.get("text") ?? "") ? found : { text: of.get("text") ?? "" }));
  } else if (denied) {
    parts.push(h("section", {}, h("h1", {}, signedIn() ? "You may not see this" : "Sign in to see this"),
      h("p", {}, denied), h("p", {}, "The right ", h("code", {}, "operate"), " shows how the nodes are. Keys that you may read are found by the search.")));
  } else if (answer) {
    parts.push(path === "/nodes" ? nodes.nodes(answer, act, show) : overview(answer, show));
  } else {
    parts.push(h("p", {}, "Asking the node …"));
  }
  renew(view, parts);
  if (answer && !denied) draw(answer.points);
  frame(path);
}

// frame renews what is around the view.
function frame(path) {
  for (const link of document.querySelectorAll("nav a")) {
    const here = link.hash === `#${path}` || (link.hash === "#/keys" && path === "/key");
    if (here) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  sign.textContent = signedIn() ? "Sign out" : "Sign in";
  const { answer } = known;
  if (answer?.status.cluster) renew(document.getElementById("cluster"), name(answer.status.cluster));
  const urgent = answer?.findings.filter((finding) => finding.urgent).length ?? 0;
  document.title = `${away.textContent ? "? " : urgent ? `${urgent}! ` : ""}${answer?.status.cluster || "Quern"}`;
}

// act makes a change and tells what came of it.
async function act(change, done) {
  try {
    const result = await change();
    known.said = { text: done ?? result };
  } catch (error) {
    known.said = { text: error.message, bad: true };
  }
  const well = !known.said.bad;
  await look();
  return well;
}

// look asks for what the present view shows.
async function look() {
  const { path, of } = place();
  try {
    if (path === "/key") {
      known.read = await keys.read(of.get("kind") ?? "", of.get("key") ?? "");
    } else if (path === "/keys") {
      const text = of.get("text") ?? "";
      known.answer ??= await activity().catch(() => undefined); // it names the kinds of programs
      if (known.found?.text !== text) known.found = await keys.find(text, keys.kindsOf(known.answer));
    } else {
      known.answer = { ...(await activity()), asked: Date.now() };
    }
    known.denied = undefined;
    away.textContent = "";
  } catch (error) {
    if (error instanceof Refusal && [401, 403].includes(error.status)) {
      known.denied = error.message;
      away.textContent = "";
    } else if (!away.textContent) {
      away.textContent = `Since ${clock(Date.now())} the node does not answer (${error.message}). What you see is what it said before. ` +
        "Try the console of another node, and look at this one's process.";
    }
  }
  show();
}

// The page asks again when it has the last answer, and not while nobody sees it.
async function follow() {
  for (;;) {
    if (!document.hidden) await look();
    await new Promise((resolve) => setTimeout(resolve, every));
  }
}

addEventListener("hashchange", () => {
  known.said = undefined;
  keys.forgetDraft();
  show();
  view.focus();
  scrollTo(0, 0);
  look();
});

document.getElementById("search").addEventListener("submit", (event) => {
  event.preventDefault();
  known.found = undefined;
  const hash = `#/keys?${new URLSearchParams({ text: new FormData(event.target).get("text") })}`;
  if (location.hash === hash) look();
  else location.hash = hash;
});

addEventListener("keyup", (event) => {
  if (event.key !== "/" || event.ctrlKey || event.metaKey || event.target.closest("input, textarea, dialog")) return;
  document.querySelector("#search input").focus();
});

sign.addEventListener("click", async () => {
  if (signedIn()) {
    signIn("");
  } else {
    const fields = await ask("Sign in", "The token stays in this tab, and is forgotten with it.", "Sign in", [{ label: "Token ", type: "password", autocomplete: "off" }]);
    if (!fields) return;
    signIn(fields[0]);
  }
  Object.assign(known, { answer: undefined, read: undefined, found: undefined, said: undefined, denied: undefined });
  look();
});

follow();
