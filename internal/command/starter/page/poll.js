import { connect } from "./api/quern.js";

const api = connect();
const [list, form, status] = ["ul", "form", "p"].map((name) => document.querySelector(name));

api.watch("/Poll/Results", "lunch", {}, (votes) => {
  const lines = Object.entries(votes ?? {}).map(([answer, n]) => `${answer}: ${n}`);
  list.replaceChildren(...lines.map((textContent) => Object.assign(document.createElement("li"), { textContent })));
});

form.onsubmit = async (event) => {
  event.preventDefault();
  status.textContent = "Voting …";
  try {
    await api.call("/Poll/Vote", "lunch", form.elements.answer.value); // counts once, even if the node crashes
    status.textContent = "Thank you.";
  } catch (error) {
    status.textContent = error.message;
  }
};
