// This program uses the JavaScript module with the node whose URL is its argument.
import type { components, paths } from "./api.js";
import { QuernError, connect } from "./quern.js";

declare const process: { argv: string[] };

const api = connect<paths, components>(process.argv[2]);
const key = "module & 50% ü";

function same<T>(got: T, want: T) {
  if (JSON.stringify(got) !== JSON.stringify(want)) throw new Error(`got ${JSON.stringify(got)}, want ${JSON.stringify(want)}`);
}

const failure = (call: Promise<unknown>) => call.then(() => "", (error: QuernError) => `${error instanceof QuernError} ${error.reason} ${error.outcome}`);

// Each element of script replaces one response, after the node has run the request.
const script: (() => Response)[] = [];
const original = fetch;
globalThis.fetch = async (...args) => {
  const response = await original(...args);
  return script.shift()?.() ?? response;
};
const lost = () => {
  throw new TypeError("the reply was lost");
};

script.push(lost, () => new Response("<h1>Bad Gateway</h1>", { status: 502 }));
same<number>(await api.call("/Depot/Scan", key, { To: "Oslo\n\ndata: x" }), 1);
script.push(lost, () => Response.json({ reason: "UNAUTHENTICATED", outcome: "not_done", retry: false }, { status: 401 }));
same(await failure(api.call("/Depot/Scan", key, { To: "Rome" })), "true UNAUTHENTICATED unknown");
script.push(lost);
same(await failure(api.call("/Depot/Scan", key, {})), "true REFUSED not_done");
same(await failure(connect("http://127.0.0.1:1", { timeout: 200 }).call("/Depot/Scan", key, {})), "true UNREACHABLE unknown");

const refused = await api.attempt("/Depot/Scan", key, {});
same(refused.refusal === "NO_ADDRESS" && refused.details, { field: "To" });

// The program ends only if stopping the views closes the connection.
const towns: string[] = [];
await Promise.all([
  new Promise((done) => {
    const stop = api.follow("/Depot/scans", key, ({ Value }) => towns.push(Value.To) === 3 && done(stop()));
  }),
  new Promise((done) => {
    const stop = api.watch("/Depot/Count", key, {}, (n) => (n === 2 ? api.call("/Depot/Scan", key, { To: "Kiel" }) : done(stop())));
  }),
  new Promise((onError) => api.follow("/Depot/scans", key, () => {}, { after: 99, onError })).then((error) => same((error as QuernError).reason, "CURSOR_AHEAD")),
]);
same(towns, ["Oslo\n\ndata: x", "Rome", "Kiel"]);

// The watch that exceeds the limit fails alone.
const stops: (() => void)[] = [];
const watchOnce = (_: unknown, i: number) => new Promise<string>((done) => {
  stops.push(api.watch("/Depot/Count", key + i, {}, () => done("reply"), { onError: (error) => done(error.reason) }));
});
const outcomes = await Promise.all(Array.from({ length: 257 }, watchOnce));
same([outcomes.indexOf("LIMIT"), outcomes.lastIndexOf("reply")], [256, 255]);
for (const stop of stops) stop();

// The compiler must reject each of these lines. The function is never called.
export async function mistakes() {
  // @ts-expect-error: the method has no such refusal
  refused.refusal === "NO_STAMP";
  // @ts-expect-error: the method does not exist
  await api.call("/Depot/Lose", key, {});
  // @ts-expect-error: the field has another type
  await api.call("/Depot/Scan", key, { To: 1 });
  // @ts-expect-error: a write cannot be watched
  api.watch("/Depot/Scan", key, {}, () => {});
  // @ts-expect-error: a method is not a feed
  api.follow("/Depot/Count", key, () => {});
  // @ts-expect-error: an entry has no such field
  api.follow("/Depot/scans", key, ({ Value }) => Value.From);
  // @ts-expect-error: the reply is a number
  (await api.call("/Depot/Scan", key, {})).length;
}
