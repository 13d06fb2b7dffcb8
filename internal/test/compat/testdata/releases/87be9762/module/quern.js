// Quern's client for browsers and Node.js. It makes calls exactly once, and carries all watches and feeds
// over one connection. quern.d.ts describes its use.

const attemptTimeout = 30_000; // milliseconds; a slow handler that outlasts it is joined by the retry
const silenceLimit = 45_000; // the node sends a heartbeat every 10 s
const longestPause = 5_000;
const maxViews = 256; // of one connection; the node would refuse them all
const nodeDetails = ["code", "outcome", "shard", "node", "addr", "epoch"];

export class QuernError extends Error {
  name = "QuernError";

  constructor({ message, reason = "", refusal, outcome = "not_done", details }, status = 0) {
    super(message);
    const own = Object.entries(details?.[0]?.debug?.metadata ?? {}).filter(([name]) => !nodeDetails.includes(name));
    Object.assign(this, { reason, refusal, outcome, status, details: Object.fromEntries(own) });
  }
}

// crypto.randomUUID exists only on secure pages.
const randomID = () => Array.from(crypto.getRandomValues(new Uint8Array(16)), (b) => b.toString(16).padStart(2, "0")).join("");

// pause waits longer after each failure, but only until the signal is aborted.
const pause = (failures, signal) => new Promise((resolve) => {
  const end = () => {
    clearTimeout(timer);
    signal.removeEventListener("abort", end);
    resolve();
  };
  const timer = setTimeout(end, signal.aborted ? 0 : Math.min(100 * 2 ** failures, longestPause) * (0.5 + Math.random()));
  signal.addEventListener("abort", end);
});

// problemOf returns the error in a response. Without a reason, the response is from a proxy or from
// another route of the program, and only its status can tell whether the request may have run.
function problemOf({ status }, text) {
  let body;
  try {
    body = JSON.parse(text);
  } catch {
    // The response is plain text.
  }
  if (typeof body?.retry === "boolean") return body;
  const lost = status === 408 || status === 502 || status === 503 || status === 504;
  const message = body?.message ?? (text.trim().slice(0, 500) || `the server responded with status ${status}`);
  return { message, outcome: lost || status >= 500 ? "unknown" : "not_done", retry: lost || status === 429 };
}

const unreachable = (error) => ({ message: `no response: ${error.message}`, reason: "UNREACHABLE", outcome: "unknown", retry: true });

export function connect(base = new URL(".", import.meta.url), { headers = {}, parse = JSON.parse, timeout = 60_000, onStatus } = {}) {
  const root = String(new URL(base, globalThis.location?.href)).replace(/\/?$/, "/");
  const send = (path, body, more, signal) => fetch(new URL(path, root), {
    method: "POST", headers: { "Content-Type": "application/json", ...headers, ...more }, body, signal,
  });

  async function post(path, request, { idempotencyKey = randomID(), signal = AbortSignal.timeout(timeout) } = {}) {
    // Invalid arguments must throw here, or they would be retried like a lost connection.
    const body = JSON.stringify(request);
    const once = Object.fromEntries(new Headers({ "Idempotency-Key": idempotencyKey }));
    signal.throwIfAborted();
    let mayHaveRun = false;
    for (let failures = 0; ; failures++) {
      let response, text, problem;
      try {
        response = await send(path, body, once, AbortSignal.any([signal, AbortSignal.timeout(attemptTimeout)]));
        text = await response.text();
      } catch (error) {
        problem = unreachable(error);
      }
      if (!problem && response.ok) return text ? parse(text) : undefined;
      problem ??= problemOf(response, text);
      // Only a refusal, which the grain stores under the key, also answers for the earlier attempts.
      mayHaveRun = problem.reason !== "REFUSED" && (mayHaveRun || problem.outcome === "unknown");
      if (problem.retry) await pause(failures, signal);
      if (!problem.retry || signal.aborted) throw new QuernError({ ...problem, outcome: mayHaveRun ? "unknown" : "not_done" }, response?.status);
    }
  }

  const pathOf = (name, parameters) => `/${name.split("/").filter(Boolean).map(encodeURIComponent).join("/")}?${new URLSearchParams(parameters)}`;
  const call = (method, key, request, options) => post(`.${pathOf(method, { key, keyed: "writes" })}`, request, options);

  async function attempt(...args) {
    try {
      return { reply: await call(...args) };
    } catch (error) {
      if (!error.refusal) throw error;
      return { refusal: error.refusal, message: error.message, details: error.details };
    }
  }

  const views = new Views(`quern ${root} ${JSON.stringify(headers)}`, (body, signal) => send("views", body, {}, signal), parse, onStatus);
  return {
    call, attempt, post,
    watch: (method, key, request, onReply, { onError } = {}) =>
      views.open(pathOf(method, { key, request: JSON.stringify(request) ?? "" }), onReply, onError),
    follow: (feed, key, onEntry, { after = 0, onError } = {}) =>
      views.open(pathOf(feed, { key, after: after.Seq ? `${after.Seq}@${after.Time}` : after }), onEntry, onError),
  };
}

// Stream is one connection that carries a changing set of views. It reconnects whenever the set changes or
// the connection breaks. It passes each event to deliver, together with the ID of its view.
class Stream {
  #views = new Map(); // by ID
  #connection = new AbortController();

  constructor(send, deliver) {
    Object.assign(this, { send, deliver });
  }

  // update replaces the views of one tab.
  update(tab, views) {
    const before = String([...this.#views.keys()]);
    for (const [id, view] of this.#views) {
      if (view.tab === tab && !views.some((kept) => kept.id === id)) this.#views.delete(id);
    }
    for (const view of views.filter(({ id }) => !this.#views.has(id))) {
      if (this.#views.size < maxViews) this.#views.set(view.id, { ...view, tab });
      else this.deliver(view.id, { failure: { reason: "LIMIT", message: `too many watches and feeds: limit ${maxViews}` } });
    }
    if (String([...this.#views.keys()]) === before) return;
    this.#connection.abort();
    const { signal } = (this.#connection = new AbortController());
    setTimeout(() => this.#run(signal)); // lets further changes join
  }

  async #run(signal) {
    for (let failures = 0; !signal.aborted && this.#views.size > 0; failures++) {
      const views = [...this.#views.values()];
      const problem = await this.#read(views, signal, () => (failures = 0)).catch(unreachable);
      if (signal.aborted) return;
      for (const view of views) this.#receive(view, { failure: problem });
      if (this.#views.size > 0) await pause(failures, signal);
    }
  }

  // read reads one response, and returns why it has ended.
  async #read(views, signal, progressed) {
    const silence = new AbortController();
    let timer = setTimeout(() => silence.abort(), silenceLimit);
    try {
      const body = JSON.stringify({ views: views.map(({ path, cursor }) => ({ path, cursor })) });
      const response = await this.send(body, AbortSignal.any([signal, silence.signal]));
      if (!response.ok) return problemOf(response, await response.text());
      const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
      for (let rest = ""; ; ) {
        const { value, done } = await reader.read();
        if (done || signal.aborted) return unreachable(new Error("the stream has ended"));
        clearTimeout(timer);
        timer = setTimeout(() => silence.abort(), silenceLimit);
        const lines = (rest + value).split("\n");
        rest = lines.pop();
        for (const text of lines.filter((line) => line.startsWith("data:")).map((line) => line.slice(5))) {
          if (signal.aborted) break; // a callback has changed the views
          const { view, cursor, failure } = JSON.parse(text);
          if (!failure) progressed();
          this.#receive(views[view], { text, cursor, failure });
        }
      }
    } finally {
      clearTimeout(timer);
    }
  }

  #receive(view, event) {
    if (this.#views.get(view.id) !== view) return;
    view.cursor = event.cursor ?? view.cursor;
    if (event.failure && !event.failure.retry) this.#views.delete(view.id);
    this.deliver(view.id, event);
  }
}

// Views holds the views of one page. A browser limits the connections of all its tabs together, so one tab
// runs the Stream for all of them: the tab that holds a lock. Each tab keeps its own cursors, and announces
// its views again when another tab takes the lock.
class Views {
  #views = new Map(); // by ID
  #tab = randomID();
  #channel; // undefined if this page does not share its stream
  #stream; // undefined while another tab runs it
  #started;
  #announcing = false;
  #status;

  constructor(name, send, parse, onStatus) {
    Object.assign(this, { name, send, parse, onStatus });
  }

  open(path, onValue, onError = (error) => console.error(error)) {
    const id = randomID();
    this.#views.set(id, { id, path, onValue, onError });
    this.#announce();
    return () => this.#close(id);
  }

  #close(id) {
    if (this.#views.delete(id)) this.#announce();
  }

  async #announce() {
    if (this.#announcing) return; // that announcement will include this change
    this.#announcing = true;
    await (this.#started ??= this.#start());
    this.#announcing = false;
    const views = [...this.#views.values()].map(({ id, path, cursor }) => ({ id, path, cursor }));
    if (this.#stream) this.#stream.update(this.#tab, views);
    else this.#channel.postMessage({ tab: this.#tab, views });
  }

  async #start() {
    const locks = globalThis.document && navigator.locks; // only secure pages have locks
    const untilClosed = new Promise(() => {});
    const present = locks && (await new Promise((resolve) => {
      locks.request(this.#tab, () => (resolve(true), untilClosed)).catch(() => resolve(false));
    }));
    if (!present) return this.#lead();
    const tabs = new Set();
    this.#channel = new BroadcastChannel(this.name);
    this.#channel.onmessage = ({ data: { tab, views, id, event } }) => {
      if (id) return this.#receive(id, event);
      if (!tab) return this.#announce(); // the stream has moved
      if (!this.#stream) return;
      this.#stream.update(tab, views);
      if (tabs.has(tab)) return;
      tabs.add(tab);
      locks.request(tab, () => { // granted when that tab has closed
        tabs.delete(tab);
        this.#stream.update(tab, []);
      });
    };
    locks.request(this.name, () => {
      this.#lead();
      this.#channel.postMessage({});
      this.#announce();
      return untilClosed;
    });
  }

  #lead() {
    this.#stream = new Stream(this.send, (id, event) => (this.#views.has(id) ? this.#receive(id, event) : this.#channel?.postMessage({ id, event })));
  }

  #receive(id, { text, cursor, failure }) {
    const view = this.#views.get(id);
    if (!view) return;
    view.away = Boolean(failure);
    if (failure && !failure.retry) {
      this.#close(id);
      notify(view.onError, new QuernError(failure));
    } else if (!failure) {
      this.#take(view, text, cursor);
    }
    const status = [...this.#views.values()].some(({ away }) => away) ? "reconnecting" : "live";
    if (status !== this.#status && this.#views.size > 0) notify(this.onStatus, (this.#status = status));
  }

  // take passes on an entry or a reply, unless a new connection only repeats it.
  #take(view, text, cursor) {
    const { entry, reply } = this.parse(text);
    if (cursor !== undefined) {
      if (parseInt(cursor) <= parseInt(view.cursor)) return;
      view.cursor = cursor;
      if (entry !== undefined) notify(view.onValue, entry);
    } else if (reply !== undefined && view.reply !== (view.reply = text.slice(text.indexOf(",")))) {
      notify(view.onValue, reply);
    }
  }
}

// notify calls a program's function, whose exception must not break the stream of the other views.
function notify(callback, value) {
  try {
    callback?.(value);
  } catch (error) {
    queueMicrotask(() => {
      throw error;
    });
  }
}
