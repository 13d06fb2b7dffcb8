// The page takes the room and the user's name from its URL, as in /?room=lobby&name=ann.
const parameters = new URLSearchParams(location.search);
const room = parameters.get("room") ?? "lobby";
const client = crypto.getRandomValues(new BigUint64Array(1))[0].toString(36);
const name = parameters.get("name") ?? `guest-${client.slice(0, 4)}`;
const startOver = 4000;
const element = (id) => document.getElementById(id);

let socket;
let after = 0; // the sequence number of the last line that is shown
let lastNumber = 0;
let unseen = []; // this page's lines that have not come back in the feed
let online = [];
let cursors = {};

function send(message) {
  if (socket.readyState === WebSocket.OPEN) socket.send(JSON.stringify(message));
}

function connect() {
  const url = new URL(`/api/rooms/${encodeURIComponent(room)}`, location.origin.replace(/^http/, "ws"));
  url.search = new URLSearchParams({ name, after });
  socket = new WebSocket(url);
  socket.onopen = () => {
    element("status").textContent = "Connected";
    for (const draft of unseen) send({ Say: draft });
  };
  socket.onmessage = ({ data }) => {
    const { Type, Value } = JSON.parse(data);
    updates[Type](Value);
  };
  socket.onclose = ({ code }) => {
    element("status").textContent = "Reconnecting";
    if (code === startOver) {
      after = 0;
      element("lines").replaceChildren();
    }
    setTimeout(connect, 200 + Math.random() * 800); // the clients of a node must not all return at once
  };
}

const updates = {
  line({ Seq, Value: line }) {
    after = Seq;
    if (line.User === name && line.Client === client) unseen = unseen.filter((draft) => draft.Number > line.Number);
    const item = document.createElement("li");
    item.textContent = `${line.User}: ${line.Text}`;
    element("lines").append(item);
    item.scrollIntoView({ block: "nearest" });
  },
  online(users) {
    online = users ?? [];
    element("online").textContent = online.join(", ");
    drawCursors();
  },
  cursors(all) {
    cursors = all ?? {};
    drawCursors();
  },
};

function drawCursors() {
  const others = Object.entries(cursors).filter(([user]) => user !== name && online.includes(user));
  const marks = others.map(([user, { X, Y }]) => {
    const mark = document.createElement("span");
    mark.textContent = user;
    mark.style.left = `${100 * X}%`;
    mark.style.top = `${100 * Y}%`;
    return mark;
  });
  element("cursors").replaceChildren(...marks);
}

document.querySelector("form").onsubmit = (event) => {
  event.preventDefault();
  const draft = { Client: client, Number: ++lastNumber, Text: element("text").value };
  element("text").value = "";
  unseen.push(draft);
  send({ Say: draft });
};

document.onpointermove = ({ clientX, clientY }) => send({ Move: { X: clientX / innerWidth, Y: clientY / innerHeight } });

connect();
