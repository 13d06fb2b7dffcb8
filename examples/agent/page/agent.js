import { connect } from "/api/quern.js";

const $ = (id) => document.getElementById(id);

let view; // the latest reply of Look
let pieces = []; // the entries of the feed; those after view.Settled are the reply that is being written
let shown = 0; // the number of the last message on the page
const calling = new Set(); // the methods whose calls are under way

const api = connect("/api", { onStatus: showStatus, timeout: 15_000 });
const me = await api.post("/login", {}).catch((error) => {
  $("problem").textContent = "There is no connection. Please reload the page.";
  throw error;
});
api.watch("/Conversation/Look", me, {}, show);
followPieces();

function followPieces() {
  pieces = [];
  api.follow("/Conversation/pieces", me, (entry) => {
    pieces.push(entry);
    if (view) showDraft();
  }, { onError: (error) => (/^CURSOR_/.test(error.reason) ? followPieces() : report(error)) }); // after a long sleep, or a restore
}

// Acting

// call reports whether the call has succeeded. It ignores a second click while the first is under way.
async function call(method, request) {
  if (calling.has(method)) return false;
  calling.add(method);
  $("problem").textContent = "";
  try {
    await api.call(`/Conversation/${method}`, me, request);
    return true;
  } catch (error) {
    report(error);
    return false;
  } finally {
    calling.delete(method);
  }
}

function report(error) {
  if (error.outcome === "unknown") $("problem").textContent = "There is no answer, so it may have worked. Check before you try again.";
  else if (error.status === 429) $("problem").textContent = `Too many messages. Try again in ${Math.ceil(error.retryAfter / 1000)} s.`;
  else $("problem").textContent = `Sorry, ${error.message}.`;
}

$("composer").onsubmit = async (event) => {
  event.preventDefault();
  const text = $("question").value;
  if (!text.trim() || !(await call("Ask", text))) return;
  $("question").value = $("question").value.replace(text, ""); // keep what has been typed since
  document.querySelector("main").scrollTop = 0; // the end, because the column is reversed
};
$("question").onkeydown = (event) => {
  if (event.key !== "Enter" || event.shiftKey || event.isComposing) return;
  event.preventDefault();
  $("send").click();
};
for (const button of $("welcome").querySelectorAll("button")) button.onclick = () => call("Ask", button.textContent);
$("stop").onclick = (click) => click.detail < 2 && call("Stop", {}); // Stop replaces Send, so ignore a double click on that
$("approve").onclick = () => call("Decide", { Seq: view.Proposal.Seq, Approved: true });
$("decline").onclick = () => call("Decide", { Seq: view.Proposal.Seq, Approved: false });

// Drawing. The text of users and of the model goes only into text nodes.

function showStatus(status) {
  document.body.className = status;
  $("connection").textContent = status === "live" ? "Live" : "Reconnecting…";
}

function show(reply) {
  view = reply;
  const messages = view.Messages ?? [];
  const [isIdle, isSpent] = [view.Phase === "", view.Spent >= view.Budget];
  if (!messages.some(({ Seq }) => Seq === shown)) { // the page has missed too many, or the conversation was restored
    shown = 0;
    $("messages").replaceChildren();
  }
  for (const { Seq, Value } of messages.filter(({ Seq }) => Seq > shown)) {
    shown = Seq;
    if (Value.Text) $("messages").append(html("p", Value.Role, Value.Text));
    if (Value.Mail) $("messages").append(drawMail(Value.Mail));
  }
  $("welcome").hidden = messages.length > 0;
  $("draft").hidden = view.Phase !== "thinking";
  $("approval").hidden = view.Phase !== "asking";
  $("sending").hidden = view.Phase !== "sending";
  $("stop").hidden = isIdle;
  $("send").hidden = !isIdle;
  $("send").disabled = !isIdle || isSpent;
  $("question").placeholder = isSpent ? "The budget is used up" : "Write a message";
  showDraft();
}

function showDraft() {
  pieces = pieces.filter(({ Seq }) => Seq > view.Settled);
  const left = pieces.reduce((sum, { Value }) => sum - Value.Tokens, view.Budget - view.Spent);
  $("draft").textContent = pieces.map(({ Value }) => Value.Text).join("");
  $("tokens").textContent = `${left.toLocaleString("en")} tokens left`;
  $("gauge").value = left / view.Budget;
}

function drawMail({ To, Subject, Body }) {
  return html("article", "mail",
    html("dl", "", html("dt", "", "To"), html("dd", "", To), html("dt", "", "Subject"), html("dd", "", Subject)), html("p", "", Body));
}

function html(name, className, ...children) {
  const element = Object.assign(document.createElement(name), { className });
  element.append(...children);
  return element;
}
