import { connect } from "./api/quern.js";

const [list, form, input, button, total, outcome] = ["ul", "form", "input", "button", "#total", "#outcome"].map((name) => document.querySelector(name));

let votes; // pairs of an answer and its count
let isLive = true;

const api = connect(undefined, {
  timeout: 10_000,
  onStatus(status) {
    isLive = status === "live";
    draw();
  },
});

api.watch("/Poll/Results", "lunch", {}, (reply) => {
  votes = Object.entries(reply ?? {}).sort((a, b) => b[1] - a[1]);
  draw();
});

function draw() {
  list.classList.toggle("stale", !isLive);
  if (!isLive) total.textContent = "The connection is lost. Reconnecting …";
  if (!isLive || !votes) return;
  const sum = votes.reduce((all, [, n]) => all + n, 0);
  total.textContent = sum === 0 ? "Nobody has voted yet. Be the first." : `${sum} ${sum === 1 ? "vote" : "votes"} so far.`;
  const element = (name, textContent) => Object.assign(document.createElement(name), { textContent });
  list.replaceChildren(...votes.map(([answer, n]) => {
    const item = element("li", "");
    item.append(element("bdi", answer), element("strong", n));
    item.style.setProperty("--share", `${(100 * n) / sum}%`);
    return item;
  }));
}

// A vote keeps its idempotency key until its outcome is known. So it counts once, even if the node crashes and the user tries again.
const unsettled = new Map(); // by answer

button.onclick = (click) => click.detail < 2; // a double click is one vote

form.onsubmit = async (event) => {
  event.preventDefault();
  if (input.readOnly) return;
  const answer = input.value.trim();
  const idempotencyKey = unsettled.get(answer) ?? crypto.getRandomValues(new Uint32Array(4)).join("-");
  input.readOnly = true;
  outcome.textContent = "Voting …";
  try {
    await api.call("/Poll/Vote", "lunch", answer, { idempotencyKey });
    unsettled.delete(answer);
    form.reset();
    outcome.textContent = "Thank you.";
  } catch (error) {
    if (error.outcome === "unknown") unsettled.set(answer, idempotencyKey);
    if (error.refusal) unsettled.delete(answer);
    outcome.textContent = unsettled.has(answer) ? "Your vote may have been counted. It is safe to try again: it counts only once." : `Sorry, ${error.message}.`;
  }
  input.readOnly = false;
  button.textContent = unsettled.has(answer) ? "Try again" : "Vote";
};
