import { connect } from "./api/quern.js";

const [list, form, input, button, total, outcome] = ["ul", "form", "input", "form button", "#total", "#outcome"].map((name) => document.querySelector(name));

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
  const focused = document.activeElement.closest("li button")?.value;
  list.replaceChildren(...votes.map(([answer, n]) => {
    const [item, choice] = [element("li", ""), element("button", "")];
    choice.value = answer;
    choice.append(element("bdi", answer), element("strong", n));
    choice.style.setProperty("--share", `${(100 * n) / sum}%`);
    item.append(choice);
    return item;
  }));
  [...list.querySelectorAll("button")].find(({ value }) => value === focused)?.focus();
}

// A vote keeps its idempotency key until its outcome is known. So it counts once, even if the node crashes,
// and the user reloads the page and tries again.
const unsettled = new Map(JSON.parse(sessionStorage.getItem("unsettled"))); // by answer
const keep = () => sessionStorage.setItem("unsettled", JSON.stringify([...unsettled]));

function drawForm(text) {
  const isRetry = unsettled.has(input.value.trim());
  outcome.textContent = isRetry ? "Your vote may have been counted. It is safe to try again: it counts only once." : text;
  button.textContent = isRetry ? "Try again" : "Vote";
}

input.value = [...unsettled.keys()].at(-1) ?? "";
drawForm("");
input.oninput = () => drawForm("");
button.onclick = (click) => click.detail < 2; // a double click is one vote

// Tapping an answer enters it. It casts no vote, because the answers may have just changed places.
list.onclick = ({ target }) => {
  const choice = target.closest("button");
  if (!choice || input.readOnly) return;
  input.value = choice.value;
  drawForm("");
  button.focus();
};

form.onsubmit = async (event) => {
  event.preventDefault();
  if (input.readOnly) return;
  const answer = input.value.trim();
  const isRetry = unsettled.has(answer);
  if (!isRetry) unsettled.set(answer, crypto.getRandomValues(new Uint32Array(4)).join("-"));
  keep();
  input.readOnly = true;
  outcome.textContent = "Voting …";
  try {
    await api.call("/Poll/Vote", "lunch", answer, { idempotencyKey: unsettled.get(answer) });
    unsettled.delete(answer);
    form.reset();
    drawForm("Thank you.");
  } catch (error) {
    // Only a refusal also answers for an earlier attempt.
    if (error.refusal || (error.outcome !== "unknown" && !isRetry)) unsettled.delete(answer);
    drawForm(`Sorry, ${error.message}.`);
  }
  keep();
  input.readOnly = false;
};
